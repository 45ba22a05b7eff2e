"""The commands of docs/operating/backup-and-recovery.md, from the backup to the recovery."""

from __future__ import annotations

from tests.support import ROOT
from tests.support.console_docs import Shell, Step, steps_of

PAGE = "docs/operating/backup-and-recovery.md"

SECTIONS = (
    "Backups",
    "Restoring a backup",
    "Recovering from one survivor",
    "Inspecting a data directory",
)


def test_each_procedure_does_what_the_page_says(shell: Shell) -> None:
    exports = steps_of("docs/operating/cluster.md", "Starting a cluster")
    exports = [step for step in exports if step.command.startswith("export")]
    shell.type(exports)
    start = [
        Step(
            f"twistd --pidfile={n}.pid --logfile={n}.log kvdb --id {n}"
            f" --cluster $CLUSTER --port {n}2380"
        )
        for n in range(1, 4)
    ]
    ready = Step("until kvdbctl health >/dev/null 2>&1; do sleep 0.2; done")
    shell.type([*exports, *start, ready])
    for section in SECTIONS:
        shell.type([*exports, *steps_of(PAGE, section)])


def test_every_procedure_is_tested() -> None:
    sections = (ROOT / PAGE).read_text().split("\n## ")[1:]
    typed = [one.partition("\n")[0] for one in sections if "```console" in one]
    assert tuple(typed) == SECTIONS
