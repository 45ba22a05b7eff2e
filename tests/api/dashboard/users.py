"""An access file with a root, a reader and writers, who sign in to the dashboard."""

from typing import Any

from tests.api.dashboard.elements import expect
from tests.support.access_files import cheap
from tests.support.processes import Process

LONG_NAME = "deployment_of_the_blue_team_" + "w" * 32

ROLES = f"""
[roles.root]
read = ["/"]
write = ["/"]
admin = true
[roles.reader]
read = ["/app/", "/shared/"]
[roles.writer]
read = ["/app/"]
write = ["/app/"]
[roles.blue]
read = ["/team/blue/"]
write = ["/team/blue/"]
[users.{LONG_NAME}]
secret = "{cheap(LONG_NAME.encode())}"
roles = ["blue"]
[users.root]
secret = "{cheap(b"root")}"
roles = ["root"]
[users.ann]
secret = "{cheap(b"ann")}"
roles = ["reader"]
[users.bob]
secret = "{cheap(b"bob")}"
roles = ["writer"]
"""


def sign_in(page: Any, node: Process, user: str, view: str = "#/keys") -> None:
    page.goto(node.url + "/_/ui/" + view)
    submit_login(page, user, user)
    expect(page.get_by_role("button", name=f"Signed in as {user}")).to_be_visible()


def submit_login(page: Any, user: str, password: str) -> None:
    """Fill in the open dialog for signing in, and submit it."""
    page.get_by_label("User", exact=True).fill(user)
    page.get_by_label("Password", exact=True).fill(password)
    page.locator("#login").get_by_role("button", name="Sign in").click()
