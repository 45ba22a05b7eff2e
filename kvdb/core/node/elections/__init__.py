"""
When a member starts an election, and when a leader hands over to another member.

::

    leadership      transfers of leadership
    priorities      when `--leader-priority` counts
    failover        a quick election after the leader's process has exited
    election_timer  the timer's pace on slow disks
"""
