"""The methods of etcd's API by their short names, and who may call each."""

from kvdb.etcd.messages import METHODS

BY_NAME = {
    name.rpartition("/")[2]: name
    for name in METHODS
    if not name.startswith("grpc.health")
}

RIGHTS = {
    "nobody reader writer both": """
        Authenticate LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases
        MemberList Status Alarm AuthStatus""",
    "reader both": "Range RangeStream Watch Leader Observe",
    "writer both": "Put DeleteRange Unlock Proclaim Resign",
    "both": "Txn Lock Campaign",
    "": """
        Compact MemberAdd MemberRemove MemberUpdate MemberPromote Defragment Hash HashKV
        Snapshot MoveLeader AuthEnable AuthDisable UserAdd UserGet UserList
        UserDelete UserChangePassword UserGrantRole UserRevokeRole RoleAdd RoleGet
        RoleList RoleDelete RoleGrantPermission RoleRevokePermission""",
}
"""Who besides root may call which methods, with keys below /x."""

USERS = {name: who.split() for who, names in RIGHTS.items() for name in names.split()}
