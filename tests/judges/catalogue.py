"""
The judges, how many of their cases must pass, and which may fail.

The counts are asserted, because some suites skip all their tests when they reach no
server.  docs/internals/testing.md compares them with those of a real etcd.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import traceback
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from attrs import define, evolve, field, frozen

from tests.judges import (
    consul_page,
    control_plane,
    coredns,
    dynamo,
    known_failures,
    kubernetes,
    move,
    patroni,
    traefik,
)
from tests.judges.checks import Checks
from tests.judges.cluster import running_cluster
from tests.judges.environments import environment, source
from tests.judges.etcdctl_smoke import SECTIONS, Etcdctl
from tests.judges.go_tests import SOURCES, compile_tests, prepare, run_tests
from tests.judges.programs import NotInstalled, etcdctl_of, from_conda_forge, installed

ROOT: Final = Path(__file__).resolve().parents[2]

RUNS_TO_ITS_END: Final = "it runs to its end"
"""The case that fails if a judge breaks off."""


@define(slots=True, eq=False)
class Bench:
    """
    What a judge works with.

    @ivar program: starts a member, with the options of etcd.
    @ivar kept: where environments stay between runs.
    @ivar directory: new for each run of a judge.
    @ivar repeated: in a second run, the cases that have failed in the first.  A judge
        that can run its cases separately runs only these.
    """

    program: str
    kept: Path
    directory: Path
    repeated: tuple[str, ...] = ()

    def environment(self, name: str, *requirements: str) -> Path:
        """The programs of a Python environment."""
        return environment(self.kept / name, requirements)

    def on_cluster(
        self, judge: Callable[..., None], *programs: object, is_secured: bool = False
    ) -> Checks:
        """Call a judge with three members; if it cannot go on, its checks are kept."""
        checks = Checks()
        with running_cluster(
            self.program, self.directory, 3, is_secured=is_secured
        ) as store:
            try:
                judge(store, checks, *programs)
            except Exception as error:
                traceback.print_exc()
                checks.check(RUNS_TO_ITS_END, False, repr(error))
        return checks


Judgement = Callable[[Bench], Checks]


def run_suite(
    bench: Bench,
    command: Sequence[str | Path],
    seconds: float,
    directory: Path | None = None,
    **variables: str,
) -> Checks:
    """Run a program that prints `N passed` at its end, as pytest does."""
    # pytest searches upwards for its settings, and must not find this project's.
    (bench.kept / "pytest.ini").touch()
    path = bench.directory / "suite.log"
    with path.open("wb") as log:
        process = subprocess.Popen(
            [str(word) for word in command],
            cwd=directory or bench.directory,
            env={
                **os.environ,
                "ETCDCTL_API": "3",
                "PYTHONPATH": str(ROOT),
                **variables,
            },
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
        try:
            process.wait(seconds)
        except subprocess.TimeoutExpired:
            log.write(b"\ntimed out\n")
        finally:
            # Also if this run is interrupted, or the suite would disturb the next one.
            process.kill()
            process.wait()
    text = path.read_text(errors="replace")
    count = re.findall(r"(\d+) passed", text)
    names = re.findall(r"^(?:FAILED|ERROR) (.+?)(?: - .*)?$", text, re.MULTILINE)
    if not count and not names:
        names = [RUNS_TO_ITS_END]
    failed = dict.fromkeys(names, str(path))
    return Checks([""] * int(count[-1] if count else 0), failed)


def etcdctl(bench: Bench, release: str) -> Checks:
    """All commands of the etcdctl of a release, such as `3.5`."""
    path = etcdctl_of(release)
    with running_cluster(bench.program, bench.directory, 3) as store:
        ctl = Etcdctl(path, store.ports)
        for section in SECTIONS:
            section(ctl)
    return ctl.checks


def python_etcd3(bench: Bench) -> Checks:
    """Its tests are only in the source distribution."""
    requirements = "protobuf<3.21,grpcio,six,tenacity<7,pytest,mock,hypothesis<5"
    programs = bench.environment(
        "etcd3", "etcd3==0.12.0", *requirements.split(","), "pytest-timeout", "attrs",
        "setuptools<80", "wheel",
    )  # fmt: skip
    code = source(bench.kept, programs, "etcd3", "0.12.0")
    with running_cluster(bench.program, bench.directory, 3, first=2379) as store:
        # Some tests stop members that they look for by name: they find only these.
        finder = bench.directory / "pgrep"
        members = bench.directory / "pifpaf[12]/pid"
        finder.write_text(f"#!/bin/sh\ncat {members}\n")
        finder.chmod(0o755)
        command = (programs / "python", "-m", "pytest", "-q", "-rfE", "--timeout=60")
        return run_suite(
            bench,
            (*command, "tests"),
            600,
            code,
            PYTHON_ETCD_HTTP_URL=f"http://127.0.0.1:{store.ports[0]}",
            TEST_ETCD_VERSION="v3.4.23",
            PATH=f"{bench.directory}:{os.environ['PATH']}",
        )


def etcd3gw(bench: Bench) -> Checks:
    """A client of the JSON gateway."""
    programs = bench.environment("etcd3gw", "etcd3gw==2.7.0", "oslotest", "pytest")
    with running_cluster(bench.program, bench.directory, 3) as store:
        command = (programs / "python", "-m", "pytest", "-q", "-rfE", "--pyargs")
        # A copy, so that pytest does not load the settings of this project's tests.
        own = shutil.copy(Path(__file__).with_name("etcd3gw_watch.py"), bench.directory)
        return run_suite(
            bench,
            (*command, "etcd3gw.tests", own),
            600,
            TOOZ_TEST_HTTP_URL=f"http://127.0.0.1:{store.ports[0]}",
            TOOZ_TEST_ETCD_PORT=str(store.ports[0]),
        )


def tooz(bench: Bench) -> Checks:
    """Locks, elections and groups of OpenStack, over etcd3gw."""
    requirements = (
        "testtools,fixtures,ddt,stestr,sysv-ipc,redis,pymysql,kazoo,pymemcache"
    )
    programs = bench.environment(
        "tooz", "tooz==9.1.0", "etcd3gw==2.7.0", "oslotest", "pytest",
        *requirements.split(","),
    )  # fmt: skip
    modules = ("test_coordination", "test_partitioner", "drivers.test_etcd3gw")
    with running_cluster(bench.program, bench.directory, 3) as store:
        command = (programs / "python", "-m", "pytest", "-q", "-rfE", "--pyargs")
        names = (f"tooz.tests.{module}" for module in modules)
        url = f"etcd3+http://127.0.0.1:{store.ports[0]}"
        return run_suite(bench, (*command, *names), 900, TOOZ_TEST_URL=url)


def with_traefik(bench: Bench) -> Checks:
    """A proxy with its routes in etcd."""
    program = from_conda_forge("traefik", bench.kept / "traefik-3.7", "traefik=3.7")
    return bench.on_cluster(traefik.judge, program)


def with_coredns(bench: Bench) -> Checks:
    """A name server, and the guide that uses it; 1.8 has the Go client 3.5.0."""
    program = from_conda_forge("coredns", bench.kept / "coredns-1.8", "coredns=1.8")
    installed("dig", "bind9-dnsutils")
    checks = bench.on_cluster(coredns.judge, program)
    try:
        consul_page.judge(bench.directory / "consul", checks, program)
    except Exception as error:
        traceback.print_exc()
        checks.check(RUNS_TO_ITS_END, False, repr(error))
    return checks


def with_dynamo(bench: Bench) -> Checks:
    """Discovery of workers, by a client in Rust."""
    programs = bench.environment("dynamo", "ai-dynamo-runtime==1.6.1")
    return bench.on_cluster(dynamo.judge, programs / "python")


def kubernetes_programs(bench: Bench) -> dict[str, str]:
    """For both judges with a control plane."""
    packages = ("kubernetes-server=1.34", "kubernetes-client=1.34")
    return {
        name: from_conda_forge(name, bench.kept / "kubernetes-1.34", *packages)
        for name in control_plane.PROGRAMS
    }


def with_kubernetes(bench: Bench) -> Checks:
    """A control plane that logs in with a certificate, as the manual recommends."""
    programs = kubernetes_programs(bench)
    return bench.on_cluster(kubernetes.judge, programs, is_secured=True)


def moving_kubernetes(bench: Bench) -> Checks:
    """A control plane whose store moves from etcd to kvdb and back."""
    installed("etcdctl", "etcd-client")
    to_kvdb = Path(bench.program).is_relative_to(bench.kept)  # not with --program
    if to_kvdb:
        bench = evolve(bench, program=installed("etcd", "etcd-server"))
    return bench.on_cluster(move.judge, kubernetes_programs(bench), to_kvdb)


def patroni_programs(bench: Bench) -> Path:
    """For both judges of Patroni."""
    return bench.environment("patroni", "patroni[etcd3,psycopg3]==4.1.5", "attrs")


def with_patroni(bench: Bench) -> Checks:
    """The manager of PostgreSQL servers."""
    postgresql = patroni.postgresql()
    return bench.on_cluster(patroni.judge, patroni_programs(bench), postgresql)


def patroni_client(bench: Bench) -> Checks:
    """Patroni's client alone, in races that its servers rarely have."""
    programs = patroni_programs(bench)
    with running_cluster(bench.program, bench.directory, 3) as store:
        module = ("-m", "tests.judges.patroni_smoke")
        addresses = ",".join(map(str, store.ports))
        return run_suite(bench, (programs / "python", *module, addresses), 180)


def go(bench: Bench, package: str, pattern: str, seconds: float) -> Checks:
    """Tests of etcd."""
    installed("go", "golang-go")
    if not SOURCES.exists():
        wanted = "apt-get install golang-etcd-server-dev"
        raise NotInstalled(f"the sources of etcd are not installed: {wanted}")
    working = prepare(bench.directory, package)
    program = compile_tests(package, bench.directory)
    options: tuple[str, ...] = ()
    if package == "tests/e2e":
        programs = bench.directory / "bin"
        programs.mkdir()
        (programs / "etcd").symlink_to(bench.program)
        (programs / "etcdctl").symlink_to(installed("etcdctl", "etcd-client"))
        options = (f"-bin-dir={programs}",)
    if bench.repeated:
        pattern = f"^({'|'.join(bench.repeated)})$"
    return run_tests(program, working, pattern, bench.program, seconds, options)


@frozen
class Judge:
    """
    A program or a test suite that uses etcd.

    @ivar required: how many of its cases must pass, besides those in `may_fail`.
    @ivar may_fail: the cases that may fail, each with its reason.
    """

    name: str
    judge: Judgement = field(repr=False)
    required: int
    may_fail: Mapping[str, str] = field(factory=dict)


JUDGES: Final = (
    Judge("etcdctl-3.4", partial(etcdctl, release="3.4"), 91),
    Judge("etcdctl-3.5", partial(etcdctl, release="3.5"), 93),
    Judge("python-etcd3", python_etcd3, 81, known_failures.PYTHON_ETCD3),
    Judge("etcd3gw", etcd3gw, 40),
    Judge("tooz", tooz, 82),
    Judge("traefik", with_traefik, 11),
    Judge("coredns", with_coredns, 27),
    Judge("dynamo", with_dynamo, 7),
    Judge("patroni-etcd3", patroni_client, 26),
    Judge("patroni", with_patroni, 13),
    Judge("kubernetes", with_kubernetes, 57),
    Judge("move", moving_kubernetes, 20),
    Judge(
        "clientv3",
        partial(go, package="clientv3/integration", pattern=".", seconds=300),
        156,
        known_failures.CLIENTV3,
    ),
    Judge(
        "e2e",
        partial(go, package="tests/e2e", pattern="^Test(CtlV3|V3Curl)", seconds=90),
        188,
        known_failures.E2E,
    ),
)
"""The quick ones first."""
