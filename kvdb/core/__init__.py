"""Orders writes, makes them durable, applies them and backs them up."""
