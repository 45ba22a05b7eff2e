"""Options that were edited by hand are taken over or refused."""

import pytest
from attrs import evolve

from kvdb.tools.deploy.administrator import Administrator
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.options import differences, lost_edits
from kvdb.tools.deploy.record import read_toml


def edit(admin, machine, old, new):
    path = admin.machine_path(machine) / "kvdb.toml"
    path.write_text(path.read_text().replace(old, new, 1))


def options_of(admin, machine):
    return read_toml(admin.machine_path(machine) / "kvdb.toml")


def test_a_new_member_gets_the_edits_that_all_machines_share(admin):
    first, *others = admin.record.machines
    for machine in admin.record.machines:
        edit(admin, machine, "port =", "client-cert-auth = true\nport =")
        edit(admin, machine, "initial-accounts =", "# initial-accounts =")
    edit(admin, first, '"data"', '"/mnt/kvdb"')
    new = admin.add_machine(4, "https://db4:12379", [one.peer_url for one in others])
    found = options_of(admin, new)
    assert found["client-cert-auth"] and "initial-accounts" not in found
    assert admin.notes[-1].endswith("cluster.toml: data-dir")
    assert read_toml(admin.path / "profile.toml")["cert"] == "client.crt"
    assert Administrator(admin.path, admin.now).record == admin.record


def test_a_replacement_on_the_same_machine_keeps_its_exceptions(admin):
    url, *others = admin.record.founders
    edit(admin, admin.record.machines[0], '"data"', '"/mnt/kvdb"')
    assert (
        options_of(admin, admin.add_machine(4, url, others))["data-dir"] == "/mnt/kvdb"
    )


def test_an_option_that_is_removed_from_the_record_does_not_return(admin):
    for options in ({"history": 7}, {}):
        admin.change(evolve(admin.record, options=options))
        admin.refresh()
    assert "history" not in options_of(admin, admin.record.machines[0])
    assert admin.notes == []


def test_an_edit_that_contradicts_the_record_is_refused(admin):
    edit(admin, admin.record.machines[0], "port =", "history = 7\nport =")
    admin.change(evolve(admin.record, options={"history": 9}))
    with pytest.raises(DeployError, match=r"history .* 7, but .* 9"):
        admin.refresh()


def test_zero_differs_from_an_option_that_is_not_set(admin):
    first = admin.record.machines[0]
    path = admin.machine_path(first) / "kvdb.toml"
    written = path.read_text()
    edit(admin, first, "port =", "history = 0\nport =")
    assert lost_edits(path.read_text(), written, "kvdb.toml") == ["history"]
    admin.refresh()
    assert "history" in options_of(admin, first)
    assert differences({}, {"history": 0}) == ["history: not set -> 0"]


def test_an_option_outside_its_table_is_explained(admin):
    path = admin.path / "cluster.toml"
    path.write_text(path.read_text() + "history = 7\n")
    with pytest.raises(DeployError, match=r"history is unknown here.*\[options\]"):
        Administrator(admin.path, admin.now)
