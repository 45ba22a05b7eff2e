"""The further names in members' certificates."""

import pytest
from cryptography import x509

from kvdb.tools.deploy.administrator import Administrator
from kvdb.tools.deploy.authority import read_certificates
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.record import RECORD_FILE
from kvdb.tools.deploy.templates import MEMBER_PAIR


def with_names(admin, value):
    path = admin.path / RECORD_FILE
    path.write_text(f"certificate-names = {value}\n{path.read_text()}")
    return Administrator(admin.path, admin.now)


def test_further_names_reach_every_certificate_once(admin):
    admin = with_names(admin, '["LB.example.org", "10.0.0.9"]')
    admin.refresh()
    for machine in admin.record.machines:
        path = admin.machine_path(machine) / MEMBER_PAIR[0]
        [certificate] = read_certificates(path)
        names = certificate.extensions.get_extension_for_class(
            x509.SubjectAlternativeName
        )
        found = [str(name.value) for name in names.value]
        assert found == [machine.host, "lb.example.org", "10.0.0.9"]
        admin.refresh()
        assert read_certificates(path) == [certificate]


@pytest.mark.parametrize("value", ['"lb"', "[1]", '["https://lb"]'])
def test_invalid_names_are_refused(admin, value):
    with pytest.raises(DeployError, match="certificate-names"):
        with_names(admin, value)
