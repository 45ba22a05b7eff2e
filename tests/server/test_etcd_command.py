"""`kvdb etcd`: how it reads etcd's flags, and the options that it makes of them."""

from __future__ import annotations

import itertools
import re
import shlex
import shutil
import subprocess

import pytest

from kvdb.common.option_names import with_option_names
from kvdb.server.config.options import Options
from kvdb.server.etcd_command import main
from kvdb.server.etcd_command.flags import (
    FlagError,
    current_name,
)
from kvdb.server.etcd_command.service import TranslatedOptions
from kvdb.server.etcd_command.sources import parse_command_line, read_configuration
from kvdb.server.etcd_command.translation import translate

THREE = "a=http://h3:2380", "b=http://h1:2380", "c=http://h2:2380"


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def translated(line="", **environment):
    flags = parse_command_line(shlex.split(line))
    return translate(read_configuration(flags, environment), environment)


def parsed(line="", **environment):
    """kvdb's options, once they have accepted the translation."""
    options = Options(environment)
    options.parseOptions(translated(line, **environment).arguments)
    return options


def refusal(line="", **environment):
    with pytest.raises(FlagError) as caught:
        translated(line, **environment)
    return caught.value


def test_the_defaults_are_those_of_etcd():
    options = parsed()
    assert [one.url("") for one in options["listen-client-urls"]] == [
        "http://127.0.0.1:2379"
    ]
    assert options["cluster"] == {1: "http://localhost:2380"}
    assert options["listen-peer-host"] == "127.0.0.1"
    assert (options["name"], options["data-dir"]) == ("default", "default.etcd")
    assert (options["history"], options["max-request-bytes"]) == (0, 1572864)
    assert options["etcd-probes"]
    assert translated().warnings == []


@pytest.mark.parametrize(
    ("line", "option", "value"),
    [
        ("-name a", "data-dir", "a.etcd"),
        ("--name=a --name b --", "name", "b"),
        ("--name --debug", "name", "--debug"),
        ("--name= --data-dir ''", "data-dir", "default.etcd"),
        ("--unsafe-no-fsync", "sync-interval", 1000),
        ("--unsafe-no-fsync=F", "sync-interval", 0),
        ("--snapshot-count 0x100", "snapshot-count", 256),
        ("--snapshot-count 3", "snapshot-count", 10),
        ("--heartbeat-interval 250 --election-timeout 5000", "election-ticks", 20),
        ("--heartbeat-interval 1 --election-timeout 50000", "tick", 50),
        ("--watch-progress-notify-interval 1m30s", "watch-progress-interval", 90),
        (
            "--experimental-watch-progress-notify-interval=200ms",
            "watch-progress-interval",
            0.2,
        ),
        (
            "--auto-compaction-mode revision --auto-compaction-retention 9",
            "history",
            9,
        ),
        ("--auto-compaction-retention 0s", "history", 0),
        ("--max-txn-ops 7", "max-txn-ops", 7),
        ("--max-txn-ops 0", "max-txn-ops", 128),
        ("--max-txn-ops 100000", "max-txn-ops", 16384),
        ("--tls-min-version TLS1.3", "tls-min-version", "TLS1.3"),
        ("--cipher-suites TLS_AES_128_GCM_SHA256", "tls-min-version", "TLS1.3"),
        ("--log-level fatal", "log-level", "critical"),
        ("--log-format console", "log-format", "text"),
        ("--listen-peer-urls http://localhost:0", "listen-peer-port", 0),
        ("--advertise-client-urls http://0.0.0.0:2379", "advertise-client-url", None),
        (
            "--initial-advertise-peer-urls http://0.0.0.0:7",
            "cluster",
            {1: "http://127.0.0.1:7"},
        ),
        (
            "--initial-advertise-peer-urls http://localhost:0",
            "cluster",
            {1: "http://localhost:2380"},
        ),
        (
            "--listen-peer-urls http://127.0.0.1:2380,http://10.0.0.1:2380",
            "listen-peer-host",
            "10.0.0.1",
        ),
    ],
)
def test_a_flag_sets_an_option(line, option, value):
    assert parsed(line)[option] == value


@pytest.mark.parametrize(("retention", "seconds"), [("8", 28800), ("1h30m", 5400)])
def test_periodic_compaction_counts_hours(retention, seconds):
    history = parsed(f"--auto-compaction-retention {retention}")["history"]
    assert history.total_seconds() == seconds


def test_clients_may_use_several_ports_and_sockets(tmp_path):
    line = "--listen-client-urls http://localhost:1,http://127.0.0.1:1,unix://s:0"
    options = parsed(f"{line} --listen-client-http-urls http://[::1]:2")
    assert [one.url("") for one in options["listen-client-urls"]] == [
        "http://127.0.0.1:1",
        f"unix://{tmp_path}/s:0",
        "http://[::1]:2",
    ]


@pytest.mark.parametrize(
    ("line", "status", "message"),
    [
        ("--port 1", 2, "flag provided but not defined: -port"),
        ("--name", 2, "flag needs an argument: -name"),
        ("--max-wals many", 2, "--max-wals: 'many' is not a whole number"),
        ("--corrupt-check-time 5", 2, "'5' is not a duration"),
        ("--client-cert-auth=yes", 2, "'yes' is not true or false"),
        ("--client-cert-auth false", 1, "'false' is not a valid flag"),
        ("grpc-proxy start", 1, "no equivalent of etcd grpc-proxy"),
        ("--listen-client-urls :2379", 1, "--listen-client-urls: ':2379' is not"),
        ("--listen-peer-urls unix://peer:0", 1, "cannot use Unix sockets"),
        ("--cipher-suites TLS_RSA_WITH_RC4_128_SHA", 1, "none of these suites"),
        ("--election-timeout 400", 1, "at least 5 times --heartbeat-interval"),
        ("--auto-compaction-retention 1d", 1, "neither a number of hours nor"),
        ("--initial-cluster-state old", 1, "'old' is not new or existing"),
        ("--initial-cluster-state existing", 1, "requires the other members"),
        ("--initial-cluster http://h:1", 1, "is not NAME=URL"),
        ("--initial-cluster a=http://h:1", 1, "has no member 'default'"),
        (
            f"--name a --initial-cluster {','.join(THREE)}"
            " --initial-advertise-peer-urls http://h1:2380",
            1,
            "but --initial-cluster has a=http://h3:2380",
        ),
    ],
)
def test_invalid_flags(line, status, message):
    error = refusal(line)
    assert message in str(error)
    assert error.status == status


@pytest.mark.parametrize(
    "flag",
    [
        "--auto-tls",
        "--peer-auto-tls=1",
        "--tls-max-version=TLS1.2",
        "--client-crl-file=false",
        "--peer-crl-file=crl",
        "--peer-cert-allowed-cn=etcd",
        "--client-cert-allowed-hostname=h",
        "--peer-client-cert-file=c",
        "--auth-token=jwt,pub-key=k",
        "--bcrypt-cost=12",
        "--force-new-cluster",
        "--discovery-srv=example.org",
        "--proxy=on",
    ],
)
def test_protection_that_kvdb_lacks_is_refused_from_every_source(flag, tmp_path):
    name, _, value = flag[2:].partition("=")
    assert str(refusal(flag)).startswith(f"--{name} is not supported: ")
    variable = "ETCD_" + name.upper().replace("-", "_")
    assert str(refusal(**{variable: value or "true"})).startswith(variable)
    (tmp_path / "file").write_text(f"{name}: '{value or 'true'}'")
    assert name in str(refusal("--config-file file"))


def test_values_that_ask_for_what_kvdb_does_are_accepted():
    line = "--auto-tls=false --tls-max-version TLS1.3 --auth-token simple --proxy off"
    assert translated(f"{line} --client-crl-file= --cipher-suites=") == translated()


def test_suites_that_kvdb_lacks_are_left_out():
    ours, weak = "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_RSA_WITH_AES_128_CBC_SHA"
    line = f"--cipher-suites {weak},{ours},TLS_AES_128_GCM_SHA256,"
    assert parsed(line)["cipher-suites"] == [f"{ours}_SHA256"]
    [warning] = translated(line).warnings
    assert f"does not have {weak}, so" in warning


def test_a_transaction_size_that_kvdb_cannot_always_serve_gets_a_warning():
    assert not translated("--max-txn-ops 16384").warnings
    [warning] = translated("--max-txn-ops 16385").warnings
    assert "more than 16384 compares and operations" in warning


@pytest.mark.parametrize(
    ("line", "seconds"),
    [
        ("--auth-token=jwt,pub-key=a,priv-key=b,sign-method=RS512,ttl=10m", 600),
        ("--auth-token=jwt,priv-key=b,sign-method=HS256 --auth-token-ttl=7", 300),
        ("--auth-token=simple --auth-token-ttl=7", 7),
        ("--auth-token-ttl=0", 300),
    ],
)
def test_tokens_live_no_longer_than_in_etcd(line, seconds):
    assert parsed(line).settings().token_ttl == seconds
    [warning] = translated(line).warnings
    assert warning.startswith("--auth-token")


@pytest.mark.parametrize("value", ["other", "jwt,priv-key", "jwt,priv-key=b,ttl=10"])
def test_a_malformed_kind_of_token_is_refused(value):
    assert str(refusal(f"--auth-token={value}")).startswith("--auth-token")


def test_a_request_size_above_the_maximum_is_lowered():
    line = f"--max-request-bytes={32 * 2**20}"
    assert parsed(line)["max-request-bytes"] == 15 * 2**20
    [warning] = translated(line).warnings
    assert warning.startswith("--max-request-bytes is lowered")
    assert not translated(f"--max-request-bytes={15 * 2**20}").warnings


def test_each_tuning_flag_gets_one_warning():
    result = translated("--max-wals 1 --max-wals 2", ETCD_QUOTA_BACKEND_BYTES="8")
    assert [line.split()[0] for line in result.warnings] == [
        "--max-wals",
        "ETCD_QUOTA_BACKEND_BYTES",
    ]
    assert "accepts writes until its disk is full" in result.warnings[1]
    assert result.options == translated().options


@pytest.mark.parametrize("side", ["", "peer-"])
def test_a_trusted_ca_alone_requires_certificates(side):
    line = f"--{side}trusted-ca-file ca --{side}client-cert-auth=false"
    assert translated(line).options[f"{side}client-cert-auth"] is True


@pytest.mark.parametrize(
    ("flag", "logs_in"), [("", False), ("-client-cert-auth", True)]
)
def test_certificates_log_in_only_with_client_cert_auth(flag, logs_in):
    line = "--listen-client-urls https://h:1 --cert-file c --key-file k"
    translation = translated(f"{line} --trusted-ca-file ca {flag}")
    options = TranslatedOptions(translation)
    options._parse(translation.arguments)
    assert options.settings().tls.is_login is logs_in


def test_a_majority_founds_a_cluster_as_in_etcd():
    translation = translated()
    options = TranslatedOptions(translation)
    options._parse(translation.arguments)
    assert not options.settings().node.waits_for_founders
    assert parsed().settings().node.waits_for_founders


def test_variables():
    result = translated(
        ETCD_NAME='"a"', ETCD_DATA_DIR="", ETCD_START_SECRET="secret", ETCDCTL_API="3"
    )
    assert result.options["data-dir"] == "a.etcd"
    assert result.warnings == ["unrecognized environment variable ETCD_START_SECRET"]
    assert "ETCD_NAME conflicts with --name" in str(refusal("-name a", ETCD_NAME="a"))
    assert str(refusal(ETCD_MAX_WALS="x")).startswith("ETCD_MAX_WALS: 'x' is not")


def test_variables_of_kvdb_rank_between_flags_and_defaults(tmp_path):
    (tmp_path / "kvdb.toml").write_text("log-format = 'text'")
    own = {"KVDB_HISTORY": "7", "KVDB_ETCD_PROBES": "0", "KVDB_CONFIG": "kvdb.toml"}
    options = parsed(KVDB_MAX_KEY_BYTES="99", **own)
    names = "history", "etcd-probes", "log-format", "max-key-bytes"
    assert [options[name] for name in names] == [7, False, "text", 99]
    assert parsed("--auto-compaction-retention 0", **own)["history"] == 0


def test_members_agree_whatever_the_order_of_the_initial_cluster():
    for order, name in itertools.product(itertools.permutations(THREE), "abc"):
        options = parsed(f"--name {name} --initial-cluster {','.join(order)}")
        assert options["cluster"] == {n: THREE[n - 1][2:] for n in (1, 2, 3)}
        assert options["peer-url"] == THREE["abc".index(name)][2:]


def test_initial_flags_do_not_stop_a_member_that_has_data(tmp_path):
    line = "--data-dir data --initial-cluster gone=http://h:1"
    refusal(line)
    (tmp_path / "data/log").mkdir(parents=True)
    (tmp_path / "data/log/lock").touch()
    assert parsed(line)["data-dir"] == "data"


FILE = """\
name: ä
data-dir:
proxy: off
log-outputs: [stdout]
watch-progress-notify-interval: 5000000000
listen-client-urls: https://127.0.0.1:1
colour: red
client-transport-security:
  cert-file: c
  key-file: k
  auto-tls: false
peer-transport-security:
  trusted-ca-file: ca
"""


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_file_replaces_flags_and_variables(encoding, tmp_path):
    (tmp_path / "f").write_text(FILE, encoding, newline="\r\n")
    result = translated("--name b", ETCD_CONFIG_FILE="f", ETCD_DATA_DIR="d")
    expected = {
        "data-dir": "ä.etcd",
        "cert-file": "c",
        "peer-trusted-ca-file": "ca",
        "peer-client-cert-auth": True,
        "watch-progress-interval": "5.0",
    }
    assert {name: result.options[name] for name in expected} == expected
    assert result.log_output == "stdout"
    assert result.warnings == [
        "unrecognized key colour in f",
        "ignored because of ETCD_CONFIG_FILE: --name, ETCD_DATA_DIR",
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("name: a\n\tdata-dir: d", "line 2: invalid YAML"),
        ("name: \x01", "invalid YAML"),
        ("name: a\n<<: b", "line 2: invalid YAML: only mappings"),
        ("[a]: b", "a key is not text"),
        ("snapshot-count: 1.5", "'1.5' is not a whole number"),
        ("snapshot-count: 1e999", "'1e999' is not a whole number"),
        pytest.param(
            "name: " + "[" * 2000, "invalid YAML", id="deep", marks=pytest.mark.slow
        ),
        pytest.param("#" * (2 << 20), "is longer than 1048576 bytes", id="long"),
        ("ETCD_NAME=a", "must have lines of the form KEY: VALUE"),
        ("name: &a [*a]", "an alias has no complete anchor"),
        ("name: [[a]]", "must be a value or a list of values"),
        ("max-wals: many", "max-wals in f: 'many' is not a whole number"),
        ("client-cert-auth: true", "under client-transport-security"),
        ("peer-transport-security: {allowed-cn: [a]}", "is not supported"),
        ("client-transport-security: {crl-file: a}", "crl-file is not supported"),
    ],
)
def test_invalid_files(text, message, tmp_path):
    (tmp_path / "f").write_text(text)
    assert message in str(refusal("--config-file f"))


@pytest.mark.parametrize(
    ("text", "flag", "value"),
    [
        ("name:\ta\t# comment", "name", "a"),
        ("---\nname: a\n---\n", "name", "a"),
        ("name: 12:30", "name", "12:30"),
        ("name: 010", "name", "010"),
        ("name: 2026-13-45", "name", "2026-13-45"),
        ("name: 'null'", "name", "null"),
        ("name: !!python/name:os.getcwd a", "name", "a"),
        ("name: !!binary YQ==", "name", "a"),
        ("name: a\nname: b", "name", "b"),
        ("data-dir: &x a\nwal-dir: &x b\nname: *x", "name", "b"),
        ("name: a\n<<: [{name: b}, {name: c}]", "name", "b"),
        ("debug: y", "debug", "true"),
        ("auto-tls: N", "auto-tls", "false"),
        ("max-wals: 8.589934592e+09", "max-wals", "8589934592"),
        ("max-wals: 1e3", "max-wals", "1000"),
        ("max-wals: 0_10", "max-wals", "8"),
        ("corrupt-check-time: 5e+09", "corrupt-check-time", "5000000000ns"),
        ("corrupt-check-time: 5s", "corrupt-check-time", "5s"),
    ],
)
def test_the_file_is_read_as_etcd_reads_it(text, flag, value, tmp_path):
    (tmp_path / "f").write_text(text)
    configuration = read_configuration({}, {"ETCD_CONFIG_FILE": "f"})
    assert configuration.flags[flag].value == value
    assert configuration.warnings == []


@pytest.mark.parametrize(
    "text", ["name: a\n---\nname: b", "name: a\n---\n[[", " name: a\nname: b"]
)
def test_what_follows_the_first_document_gets_a_warning(text, tmp_path):
    (tmp_path / "f").write_text(text)
    result = translated("--config-file f")
    assert result.options["name"] == "a"
    assert result.warnings == [
        "f: the first YAML document ends at line 2, and the rest is ignored"
    ]


def test_messages_name_what_the_user_can_set():
    text = "--data-dir: /a--tick; --tick, --cluster, --access-file, kvdbctl --other"
    assert with_option_names(text, translated().option_names) == (
        "--data-dir: /a--tick; --heartbeat-interval, --initial-cluster,"
        " KVDB_ACCESS_FILE, kvdbctl --other"
    )


@pytest.mark.parametrize(
    ("text", "renamed"),
    [
        ("another's --id (--port)", "another's --name (--listen-client-urls)"),
        ("STATUS=--cluster: no", "STATUS=--initial-cluster: no"),
        ("the user '--join' at /--id", "the user '--join' at /--id"),
        (
            "run kvdbctl recover --id 1 --cluster 1=http://a.b:1, or use --join",
            "run kvdbctl recover --id 1 --cluster 1=http://a.b:1, or use"
            " --initial-cluster-state existing",
        ),
        (
            "run: kvdbctl member add 'http://[::1]:1'",
            "run: etcdctl member add NAME --peer-urls 'http://[::1]:1'",
        ),
    ],
)
def test_only_advice_on_the_member_itself_is_renamed(text, renamed):
    assert with_option_names(text, translated().option_names) == renamed


@pytest.mark.parametrize(
    "local",
    ["127.0.0.1", "127.0.1.1", "[::1]", "LocalHost.", "a.localhost", "ip6-localhost"],
)
@pytest.mark.parametrize("other", ["192.0.2.1", "[2001:db8::1]", "localhost.example"])
def test_a_url_that_others_can_reach_is_advertised(local, other):
    def advertised(*hosts):
        urls = ", ".join(f"http://{host}:1" for host in hosts)
        result = translated(ETCD_ADVERTISE_CLIENT_URLS=urls)
        url = result.options["advertise-client-url"]
        assert url in result.warnings[0]
        return url

    assert advertised(local, other, "a") == f"http://{other}:1"
    assert advertised(other, local) == f"http://{other}:1"
    assert advertised(local, "localhost") == f"http://{local}:1"


def test_version_and_help_as_programs_read_them(capsys):
    main.run(["--version"])
    assert re.match(r"etcd Version: 3\.\d+\.\d+\n", capsys.readouterr().out)
    main.run(["-h"])
    assert re.search(r"(?m)^\s*--unsafe-no-fsync\b", capsys.readouterr().out)


@pytest.mark.skipif(not shutil.which("etcd"), reason="etcd is not installed")
def test_every_flag_of_the_installed_etcd_is_known():
    text = subprocess.run(["etcd", "--help"], capture_output=True, check=True).stdout
    names = re.findall(r"(?m)^  --([\w-]+)", text.decode())
    assert len(names) > 60
    assert [name for name in names if current_name(name) is None] == []


@pytest.mark.parametrize(
    ("line", "seconds"),
    [
        ("", 0),
        ("--auto-compaction-mode revision --auto-compaction-retention 1000", 300),
        ("--auto-compaction-retention 10m", 600),
        ("--auto-compaction-retention 72", 3600),
    ],
)
def test_a_retention_follows_etcds_schedule(line, seconds):
    assert translated(line, KVDB_HISTORY="1000").history_interval == seconds


@pytest.mark.parametrize("saved", [b"pass word", b"\xef\xbb\xbfpass word\r\n"])
def test_the_password_of_root_is_read_from_either_variable(saved, tmp_path):
    (tmp_path / "password").write_bytes(saved)
    (tmp_path / "etcd.yml").write_text("name: a\n")
    for variables in (
        {"ETCD_ROOT_PASSWORD": "pass word", "ETCD_ROOT_PASSWORD_FILE": ""},
        {"ETCD_ROOT_PASSWORD_FILE": "password"},
        {"ETCD_ROOT_PASSWORD": "pass word", "ETCD_CONFIG_FILE": "etcd.yml"},
    ):
        translation = translated(**variables)
        assert (translation.root_password, translation.warnings) == (b"pass word", [])
        assert "pass word" not in repr(translation)


@pytest.mark.parametrize(
    ("variables", "why"),
    [
        ({"ETCD_ROOT_PASSWORD_FILE": "missing"}, "missing cannot be read"),
        ({"ETCD_ROOT_PASSWORD_FILE": "empty"}, "empty is empty"),
        ({"ETCD_ROOT_PASSWORD_FILE": "empty", "ETCD_ROOT_PASSWORD": "a"}, "only one"),
        ({"ETCD_ROOT_PASSWORD": "a" * 257}, "at most 256 bytes"),
    ],
)
def test_an_unusable_password_of_root_stops_the_start(variables, why, tmp_path):
    (tmp_path / "empty").write_text("\n")
    assert why in str(refusal(**variables))


@pytest.mark.parametrize("variable", ["KVDB_ACCESS_FILE", "KVDB_INITIAL_ACCOUNTS"])
def test_a_file_of_users_wins_over_the_password_of_root(variable):
    translation = translated(ETCD_ROOT_PASSWORD="a", **{variable: "users.toml"})
    assert not translation.root_password
    assert "ETCD_ROOT_PASSWORD is ignored" in translation.warnings[0]
