"""What a program does when it deploys a class: it checks it, writes it, and waits for hosts."""
