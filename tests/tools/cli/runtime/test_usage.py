"""Usage errors repeat no value, which may be a secret."""

import pytest

from tests.support.shell import Shell

VALUES = [
    "-----BEGIN PRIVATE KEY-----\nMade/up+hidden==\n-----END PRIVATE KEY-----\n",
    "-----BEGIN PRIVATE KEY-----\r\nhidden\r\n-----END PRIVATE KEY-----",
    '{"then":[{"put":{"key":"/k","value":"hidden"}}]}',
    "mysql -phidden 'db'",
    "a-long-token-whose-end-is-hidden",
]


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--json",)])
@pytest.mark.parametrize(
    "line",
    [
        "{}",
        "member {}",
        "put /k v {}",
        "put /k -- v w {}",
        "put /k --{}",
        "put /k v --ttl {}",
        "put /k v --ttl={}",
        "put /k v --lease {}",
        "put /k --file {}",
        "txn -- {}",
        "import -- {}",
        "import x --format {}",
        "export --time {}",
        "lock /l -- {}",
        "snapshot verify -- {}",
        "fsck -- {}",
    ],
)
def test_no_value_is_repeated(line, options, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    shell = Shell()
    for value in VALUES:
        words = [word.replace("{}", value) for word in line.split()]
        assert shell.run(*options, *words)[0] == 2
        error = shell.error + capsys.readouterr().err
        assert error.count("\n") == 1
        assert "hidden" not in error


def test_an_unknown_option_may_be_a_value():
    shell = Shell()
    for value in (VALUES[0], "-5", "--tll"):
        assert shell.run("put", "/k", value)[0] == 2
        assert "put -- before it" in shell.error
        assert shell.run("put", "/k", "--", value)[0] == 0


def test_only_the_first_extra_argument_is_named():
    shell = Shell()
    shell.run("put", "/k", "my", "own", "hidden", "words")
    assert "(own ...); put a value with spaces in quotes" in shell.error


def test_the_name_of_a_missing_file_is_whole(tmp_path):
    shell, path = Shell(), str(tmp_path / "my settings.json")
    shell.run("put", "/k", "--file", path)
    assert f"{path} cannot be read" in shell.error
