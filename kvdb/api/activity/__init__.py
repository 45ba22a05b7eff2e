"""What clients do on a member: the audit log, and the counts behind `kvdbctl top`."""
