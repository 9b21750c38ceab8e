"""An ordinary week of a cluster, as its applications see it. ../try-week says what it does."""
