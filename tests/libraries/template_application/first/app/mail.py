from pathlib import Path

from jinja2 import Environment, FileSystemLoader, StrictUndefined

from app.core.config import settings

templates = Environment(
    loader=FileSystemLoader(Path(__file__).parent / "email-templates"), undefined=StrictUndefined
)


def send(purchase):
    text = templates.get_template("decision.txt").render(settings=settings, purchase=purchase)
    (settings.OUTBOX / f"{purchase.id}.mail").write_text(text)
