"""The parts of testing/trials/try-chart."""
