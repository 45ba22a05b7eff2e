"""`add`: an addition to the integer in a key."""

from __future__ import annotations

import os

import click

from kvdb.client.operations import addition
from kvdb.common.api_limits import MAX_TTL
from kvdb.common.integers import MAX_MAGNITUDE, integer_in
from kvdb.tools.cli.runtime.options import Command, Count, key_argument
from kvdb.tools.cli.runtime.session import Job, Session, ShortJob


class _WithNegativeNumbers(Command):
    """A command that takes `-5` for an argument, where Click would see an option."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse `args`, with a space before each negative number that follows KEY."""
        takes_value = {
            name
            for option in self.params
            if isinstance(option, click.Option) and not option.is_flag
            for name in option.opts
        }
        words, has_key = list(args), False
        for at, (before, word) in enumerate(zip(["", *args], args, strict=False)):
            if word == "--":
                break
            if before in takes_value:
                continue
            if has_key and word.startswith("-") and word[1:2].isdigit():
                words[at] = " " + word
            has_key = has_key or not word.startswith("-")
        return super().parse_args(ctx, words)


@click.command(
    "add",
    cls=_WithNegativeNumbers,
    epilog="An existing key keeps its lease.  The exit status is 4, and nothing "
    "changes, if the value or the sum is not a 64-bit integer.",
)
@click.argument("key")
@click.argument("amount", default="1")
@click.option(
    "--ttl",
    type=Count(1, MAX_TTL),
    metavar="SECONDS",
    help="If this creates the key, delete it after this time.",
)
@click.option(
    "--idempotency-key",
    help="A token that makes the command safe to repeat: it is applied once.",
)
def add(key: str, amount: str, ttl: int | None, idempotency_key: str | None) -> Job:
    """
    Increment the integer in a key by AMOUNT, and print the sum.

    AMOUNT is 1 by default, and may be negative.  A missing key counts as 0.
    """
    raw = key_argument(key)
    number = integer_in(os.fsencode(amount))
    if number is None or abs(number) > MAX_MAGNITUDE:
        raise click.UsageError(
            f"AMOUNT must be an integer from -{MAX_MAGNITUDE} to {MAX_MAGNITUDE}"
        )

    async def job(session: Session) -> None:
        calls = session.client._calls
        request = addition.addition_request(calls, raw, number, ttl, idempotency_key)
        total = await addition.add(calls, request)
        session.result({"sum": total}, str(total))

    return ShortJob(job)
