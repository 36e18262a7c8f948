"""The order of the package's layers, which the code and the documentation must follow."""

# A layer may import itself and the layers before it. For example, citizens write records, and chaos
# checks histories.
# "" is `paxos_ray/__init__.py`: it collects the public names, which the commands use.
LAYERS = (
    *("lazy", "system"),
    *("released_names", "procession", "core", "machines"),
    *("own_release", "retry", "wire"),
    *("storage", "client", "handles", "durable", "recording", "simulation", "serving", "local"),
    *("testing", "lines", "transport", "citizen", "hosting", "coordinator", "island", "embedding"),
    *("remote_clients", "gateway", "chaos", "", "agents", "http", "cli"),
)
