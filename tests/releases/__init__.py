"""What released states have promised: their data opens, and their programs work."""
