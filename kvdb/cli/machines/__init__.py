"""The commands that set up machines: `init`, `install` and `cert`."""
