"""
How much memory a member takes.

`budget` derives the sizes of all large buffers from one figure, `cgroup` finds that
figure if `--memory` does not give it, and `allocator` returns freed memory to the
system.
"""
