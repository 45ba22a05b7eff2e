"""When a member starts an election, and when a leader hands over to another member."""
