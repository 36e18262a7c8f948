import sqlalchemy as sa
from alembic import op

revision = "2"
down_revision = "1"


def upgrade():
    op.add_column(
        "purchase", sa.Column("carrier", sa.String, nullable=False, server_default="post")
    )
