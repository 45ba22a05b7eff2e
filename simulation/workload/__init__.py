"""The simulated clients, which send requests and record the responses."""
