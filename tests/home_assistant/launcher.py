"""Runs in Home Assistant's environment. Starts it without its default integrations, and writes an API token.

Those integrations include analytics, and need the internet and many more packages. The MQTT integration is unchanged.
"""

import sys
from datetime import timedelta
from importlib import import_module
from pathlib import Path
from typing import Any

# Imported by name, so that type checks need no Home Assistant.
bootstrap: Any = import_module("homeassistant.bootstrap")
network: Any = import_module("homeassistant.components.network.util")
set_up = bootstrap.async_setup_hass


async def set_up_with_token(config: Any) -> Any:
    hass = await set_up(config)
    user = await hass.auth.async_create_user("Test", group_ids=["system-admin"])
    refresh_token = await hass.auth.async_create_refresh_token(
        user, client_name="test", token_type="long_lived_access_token", access_token_expiration=timedelta(days=1)
    )
    token = hass.auth.async_create_access_token(refresh_token)
    await hass.async_add_executor_job(Path("token").write_text, token)
    return hass


if __name__ == "__main__":
    bootstrap.DEFAULT_INTEGRATIONS = set()
    bootstrap.DEFAULT_INTEGRATIONS_RECOVERY_MODE = set()
    bootstrap.CRITICAL_INTEGRATIONS = set()
    bootstrap.async_setup_hass = set_up_with_token
    network.async_get_source_ip = lambda _target: "127.0.0.1"
    sys.exit(import_module("homeassistant.__main__").main())
