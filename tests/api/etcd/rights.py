"""The methods of etcd's API by their short names, and who may call each."""

from kvdb.api.etcd.messages import METHODS
from scripts.reference.permissions import PERMISSIONS

BY_NAME = {
    name.rpartition("/")[2]: name
    for name in METHODS
    if not name.startswith("grpc.health")
}

RIGHTS = {
    "none": "nobody reader writer both",
    "any user or role": "nobody reader writer both",
    "`read` on all requested keys": "reader both",
    "`write` on all requested keys": "writer both",
    "`read` on the keys that are compared or read, and `write` on those that are"
    " changed": "both",
    "`read` and `write` on the prefix of the lock or election": "both",
    "`write` on every key of the lease": "nobody reader writer both",  # it has none
    "`admin`": "",
    "the role `root`": "",
}
"""Who besides root has each permission of the manual, for requests on keys below /x."""

USERS = {name: RIGHTS[row.text].split() for row in PERMISSIONS for name in row.methods}
