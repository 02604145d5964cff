"""Single sign-on through an OpenID Connect provider. Only `provider` needs the extra `warrener[oidc]`."""
