"""The steps of a linearizable read in a `Group`, with messages held back at will."""

from kvdb.core.raft.messages import ConfChange, HardState
from tests.core.raft.group import Group


def new_group(size, **config):
    """A group whose first leader finds only entries of an earlier term in its log."""
    group = Group(size, **config)
    for node in group.ids:
        group.disks[node].set_hard_state(HardState(term=1, vote=0, commit=1))
        group.start(node)
    return group


def led_by_1(size, **config):
    group = new_group(size, **config)
    group.elect(1)
    return group


def hold(group, kind):
    """Hold back the messages of `kind` to member 1, in the list that is returned."""
    held = []

    def lose(message):
        if message.type is kind and message.to == 1:
            held.append(message)
            return True
        return False

    group.lose = lose
    return held


def read(group, node, context):
    group.up[node].read_index(context)
    group.settle()


def deliver(group, *messages):
    for message in messages:
        group.up[message.to].step(message)
    group.settle()


def answered(group, node):
    return [state.context for state in group.reads[node]]


def change(group, kind, node):
    """Put a membership change into effect on member 1."""
    group.up[1].apply_conf_change(ConfChange(kind, node))
