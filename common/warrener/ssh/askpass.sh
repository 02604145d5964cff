#!/bin/sh
# The SSH_ASKPASS program for unattended logins. The ssh process for a jump host does not inherit BatchMode, and would
# answer each prompt with an empty password, which counts towards a ban. This script stops it at its first prompt.
printf 'Cannot answer the prompt: %s\n' "$1" >&2
kill "$PPID"
exit 1
