"""Measurements and logging for all layers: histograms, limits, pools and logs."""
