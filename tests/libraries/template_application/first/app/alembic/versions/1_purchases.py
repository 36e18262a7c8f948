import sqlalchemy as sa
from alembic import op

revision = "1"
down_revision = None


def upgrade():
    op.create_table(
        "purchase",
        sa.Column("id", sa.String, primary_key=True),
        sa.Column("cents", sa.Integer, nullable=False),
        sa.Column("state", sa.Enum("OPEN", "APPROVED", "DECLINED", name="state"), nullable=False),
    )
