"""Parses what `/metrics` responds."""

from prometheus_client.parser import text_string_to_metric_families


def samples(body: bytes) -> dict[str, float]:
    """The samples by name and labels."""
    found = {}
    for family in text_string_to_metric_families(body.decode()):
        for sample in family.samples:
            labels = ",".join(f"{k}={v}" for k, v in sorted(sample.labels.items()))
            found[f"{sample.name}{{{labels}}}"] = sample.value
    return found
