"""Places of layout 1, which kvdb reads and continues, but no longer writes."""

from attrs import evolve

from kvdb.core.backup.catalog import list_fulls, list_segments, read_marker
from kvdb.core.backup.histories import read_histories
from kvdb.core.backup.names import HISTORIES, NEWEST_MARKER, OLDEST_MARKER
from kvdb.core.backup.owner import read_owner, write_owner
from kvdb.core.backup.segment import decode_segment, encode_segment


def rewrite_in_layout_1(place):
    """Leave the only history of `place` as release 0.3.0 would have written it."""
    [history] = read_histories(place)
    source = history.storage
    owner, objects, names = read_owner(source), {}, {}
    for full in list_fulls(source):
        names[full] = evolve(full, link="").name
        objects[names[full]] = source.get(full.name)
    for segment in list_segments(source, 0):
        entries = decode_segment(None, segment, source.get(segment.name))
        unlinked = evolve(segment, parent="", link="")
        names[segment] = unlinked.name
        objects[unlinked.name] = encode_segment(owner.cluster_id, unlinked, entries)
    for marker in NEWEST_MARKER, OLDEST_MARKER:
        if marked := read_marker(source, marker):
            objects[marker] = f"{names[marked]}\n".encode()
    source.delete([one.name for one in names])
    place.delete([name for name, _ in place.list(HISTORIES)])
    for name, data in objects.items():
        place.put(name, data)
    write_owner(place, owner, 1)
