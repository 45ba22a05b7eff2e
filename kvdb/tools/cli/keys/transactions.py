"""
`txn`, `compact`: transactions, and the history of the store.
"""

from __future__ import annotations

import json
from typing import Any

import click

from kvdb.client.model import KeyValue, Listed, Omitted
from kvdb.common.json_fields import DuplicateName, parse_json, text_field
from kvdb.common.saved_text import syntax_hint
from kvdb.tools.cli.keys.basic import entry_json, entry_line, read_input
from kvdb.tools.cli.runtime.console import CONFLICT, DONE
from kvdb.tools.cli.runtime.options import FILE_NAME, Command, Count
from kvdb.tools.cli.runtime.session import Session, short_job


@click.command("txn", cls=Command)
@click.argument("file", default="-", type=FILE_NAME)
@click.option(
    "--idempotency-key",
    help="A token that makes the command safe to repeat: it is applied once.",
)
@short_job
async def txn(session: Session, file: str, idempotency_key: str | None) -> int:
    """
    Execute the transaction in FILE, by default from standard input.

    It is in JSON, as in the HTTP API: {"if": [...], "then": [...], "else": [...]}.  The
    exit status is 3 if the conditions do not hold; then "else" was executed.
    """
    try:
        document = parse_json(read_input(session, file))
    except DuplicateName as error:
        raise click.UsageError(
            f"the transaction is invalid: {error}: merge the two, or remove one"
        ) from None
    except json.JSONDecodeError as error:
        why = f"{error}{syntax_hint(error.doc, error)}"
        raise click.UsageError(f"the transaction is not a JSON object: {why}") from None
    except UnicodeDecodeError:
        raise click.UsageError(
            "the transaction is not a JSON object in UTF-8"
        ) from None
    except (ValueError, RecursionError):
        document = None
    if not isinstance(document, dict):
        raise click.UsageError("the transaction is not a JSON object")
    done = await session.client.txn_json(document, idempotency_key=idempotency_key)
    if session.as_json:
        results = [_result_json(one) for one in done.results]
        head = {"succeeded": done.succeeded, "revision": done.revision}
        session.json({**head, "results": results})
    else:
        held = "succeeded" if done.succeeded else "the compares do not hold"
        session.line(f"{held}, revision {done.revision}")
        for one in done.results:
            if isinstance(one, KeyValue):
                session.write(entry_line(session, one) + b"\n")
            elif isinstance(one, Listed):
                for entry in one.entries:
                    session.write(entry_line(session, entry) + b"\n")
                more = "" if one.complete else ", and there may be more"
                session.line(f"({len(one.entries)} listed{more})")
            else:
                session.line(_result_text(one))
    return DONE if done.succeeded else CONFLICT


def _result_json(result: int | KeyValue | Omitted | Listed | None) -> Any:
    if isinstance(result, Listed):
        keys = [entry_json(one) for one in result.entries]
        return {"keys": keys, "complete": result.complete}
    if isinstance(result, KeyValue):
        return entry_json(result)
    if isinstance(result, Omitted):
        return {**text_field("key", result.key), "omitted": True}
    return result


def _result_text(result: int | Omitted | None) -> str:
    if isinstance(result, Omitted):
        return "(omitted: read the key again)"
    return "(not found)" if result is None else str(result)


@click.command("compact", cls=Command)
@click.argument("revision", type=Count(1))
@click.option(
    "--advance", is_flag=True, help="Continue at REVISION, if it is in the future."
)
@short_job
async def compact(session: Session, revision: int, advance: bool) -> None:
    """Discard the history before REVISION.  Current values are kept."""
    await session.client.compact(revision, advance=advance)
    session.result({"revision": revision}, f"the history begins at revision {revision}")
