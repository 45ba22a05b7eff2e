"""
The members of the cluster: who may connect, changes of the membership, and which
features their releases support.
"""
