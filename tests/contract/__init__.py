"""
One contract for every path that serves a request for keys or leases.

A shortcut can return the same bytes as the general path on a healthy member, and still
skip a permission check or a read barrier.  So `paths.py` lists a request for each path,
and `test_contract.py` sends each of them, over every transport that can carry it, to a
member that restricts access, lags behind, fails, or changes its term (`member.py`).

A new shortcut needs a row in `paths.py`.
"""
