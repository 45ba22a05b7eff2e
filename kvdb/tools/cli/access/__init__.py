"""The commands for accounts: `user`, `role` and `auth`."""
