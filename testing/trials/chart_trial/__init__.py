"""The parts of deploy/try-chart."""
