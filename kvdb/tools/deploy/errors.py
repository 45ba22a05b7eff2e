"""The error of the commands that set up and maintain a cluster's machines."""


class DeployError(Exception):
    """A request is refused or has failed; the message says why, and what to do."""
