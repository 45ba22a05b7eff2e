"""
A Twisted application that runs a kvdb member in its own reactor.  Run it with::

    twistd -ny embedded.tac

The service takes the options of `kvdb.embed.start`, changes nothing else in the
process, and logs through `twisted.logger`.  After a fatal error, or when the member is
removed, only this service stops: `member.when_stopped()` fires with an `Exit`, and the
application decides whether to call `startService` again.

Sharing the process has costs.  Code that blocks the reactor for a second causes an
election, setting the system's clock back delays the heartbeats, and a crash of the
storage engine ends the application.
"""

from twisted.application.service import Application
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.logger import Logger

import kvdb

application = Application("greeter")
member = kvdb.embed.service("data/")
member.setServiceParent(application)


async def greet() -> None:
    await member.when_ready()
    async with member.client() as client:
        await client.put("/greeting", "hello")
    Logger().info("stored the greeting at {url}", url=member.url)


reactor.callWhenRunning(lambda: Deferred.fromCoroutine(greet()))
