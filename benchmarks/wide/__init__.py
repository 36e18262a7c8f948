"""Times each feature against an obvious floor, on a small input and on 100 times as much."""
