"""Records of a Legislator's inputs and outputs, and their replay. Real and simulated citizens write
the same records."""
