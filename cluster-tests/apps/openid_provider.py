"""Canaille, an OpenID provider, with two users and one client. Each start has a new signing key.

Arguments: the port on localhost, and the redirect URIs of the client.
"""

import os
import sys
import time
import warnings

from canaille import create_app
from canaille.app import models
from joserfc.jwk import RSAKey
from werkzeug.serving import make_server

PASSWORD = "correct horse battery"


def main(port: int, redirect_uris: list[str]) -> None:
    warnings.simplefilter("ignore")
    os.environ["AUTHLIB_INSECURE_TRANSPORT"] = "1"
    key = RSAKey.generate_key(2048, auto_kid=True)
    app = create_app(
        {
            "SECRET_KEY": os.urandom(16).hex(),
            "SERVER_NAME": f"localhost:{port}",
            "PREFERRED_URL_SCHEME": "http",
            "CANAILLE": {"DATABASE": "memory", "FORCE_HTTPS": False, "JAVASCRIPT": False, "HTMX": False},
            "CANAILLE_OIDC": {"ACTIVE_JWKS": [key.as_dict(private=True)]},
        }
    )
    with app.app_context():
        for name, group in [("ada", "staff"), ("eve", "guests")]:
            emails = [f"{name}@example.com"]
            user = models.User(user_name=name, display_name=name, family_name=name, emails=emails, password=PASSWORD)
            app.backend.save(user)
            app.backend.save(models.Group(display_name=group, members=[user]))
        client = models.Client(
            client_id="evenkeel",
            client_secret="client/secret+1",
            client_name="Evenkeel",
            # Users are not asked for their consent to a client on this address.
            client_uri="https://127.0.0.1",
            redirect_uris=redirect_uris,
            grant_types=["authorization_code"],
            response_types=["code"],
            scope=["openid", "profile", "email", "groups"],
            token_endpoint_auth_method="client_secret_basic",
        )
        app.backend.save(client)
        client.audience = [client]
        app.backend.save(client)

    is_slow = False

    def with_delay(environ, start_response):
        """After a request for /slow, the token endpoint takes ten seconds."""
        nonlocal is_slow
        is_slow = is_slow or environ["PATH_INFO"] == "/slow"
        if is_slow and environ["PATH_INFO"] == "/oauth/token":
            time.sleep(10)
        return app(environ, start_response)

    server = make_server("127.0.0.1", port, with_delay, threaded=True)
    print("ready", flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2:])
