"""The commands that set up machines: `init`, `apply`, `install` and `cert`."""
