"""The parts of try-alerts."""
