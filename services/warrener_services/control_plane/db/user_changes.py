"""Changes a user together with the credentials that depend on the change."""

from __future__ import annotations

from warrener_services.control_plane.db.base import Transaction


def change_user(tx: Transaction, name: str, /, **fields: object) -> None:
    """Change some fields of an existing user, and revoke the tokens and sessions that must not outlast the change.

    They are revoked when the user is disabled, or linked to another person at the same identity provider. They are
    revoked again when the user is enabled, because a concurrent request may have created one during the disabling.
    """
    before = tx.users.get(name)
    assert before is not None
    tx.users.update(name, **fields)
    is_other_person = (
        before.oidc_subject
        and fields.get("oidc_issuer") == before.oidc_issuer
        and fields.get("oidc_subject") != before.oidc_subject
    )
    if before.is_disabled or fields.get("is_disabled") or is_other_person:
        tx.tokens.delete_for_user(name)
        tx.sessions.delete_for_user(name)
