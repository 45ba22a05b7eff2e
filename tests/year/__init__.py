"""Tests that steady use takes steady resources, however long it lasts."""
