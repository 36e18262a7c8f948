"""Objects of users' classes: deployment, calls, undo, timers and upgrades."""
