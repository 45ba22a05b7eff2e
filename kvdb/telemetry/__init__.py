"""Measurements and logging for all layers: histograms, limits, rate-limited logs."""
