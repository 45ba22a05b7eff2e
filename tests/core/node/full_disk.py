"""Fills the disk of a cluster of one member that runs in virtual time."""


def fill_disk(cluster, node):
    # Less than the log keeps in reserve, and more than a flush needs.
    cluster.machines[1].disk.space = node.settings.segment_bytes * 2
    cluster.run(1)
    assert node.is_full()
