"""
Messages between members, as frames over TCP.
Begin with `peers`, and then read `links`.

::

    peers                   the communication with all other members
    links                   the messages to and from one member
    connection, handshake   one connection, and its first frames
    framing, codec          frames, and the messages in them
    snapshots               sends a snapshot to a member that is far behind
    report                  what each member regularly tells the others
    addresses, former_urls  peer URLs, now and before a change
    certificates            verifies a member that dials
    joining                 how a joining member finds its id
    copies                  tells a copy of a member from its restart
    rejoining               the frames of a process that asks what to do with its data
    exchanges               connections for one frame in each direction
    sockets, round_trip     the kernel's buffers and measurements
"""
