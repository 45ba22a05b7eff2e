"""
Measurements and logging for all layers: histograms, limits, pools and logs.

::

    histogram         durations
    limits, pools     the limits that clients hit, and how full the pools are
    rate_limited_log  warnings that cannot fill a disk
"""
