from pathlib import Path

from pydantic_settings import BaseSettings, SettingsConfigDict


class Settings(BaseSettings):
    model_config = SettingsConfigDict(env_file="../.env", extra="ignore")

    DATABASE_URL: str
    OUTBOX: Path
    SENDER: str = "shop@example.com"


settings = Settings()

try:
    from app import local_settings
except ImportError:
    pass
else:
    settings.SENDER = local_settings.SENDER
