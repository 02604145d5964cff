"""The routes about mails: alerts for admins, and the mailboxes of owners."""
