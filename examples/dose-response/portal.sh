#!/bin/sh
# Starts the application by REST for a portal's user, and prints the run.
# Usage: TOKEN=... portal.sh USER EMAIL COMPOUNDS.csv MEASUREMENTS.csv...
set -eu

api=http://127.0.0.1:${STACK_PORT:-8080}/api/v1
user=$1
email=$2
sheet=$3
shift 3

request() {
  curl --silent --show-error --fail-with-body -H "Authorization: Bearer $TOKEN" -H "Warrener-User: $user" "$@"
}

# Uploads a file, and prints the JSON object that refers to it.
upload() {
  digest=$(sha256sum < "$1" | cut -d ' ' -f 1)
  answer=$(request --upload-file "$1" "$api/uploads/contents/$digest") || { echo "$answer" >&2; exit 1; }
  printf '{"name": "%s", "digest": "%s", "size_bytes": %d}' "$(basename "$1")" "$digest" "$(wc -c < "$1")"
}

compounds=$(upload "$sheet")
attachments=
for file in "$@"; do
  attachments=$attachments${attachments:+,}$(upload "$file")
done

request "$api/applications/dose-response/runs" --json @- <<END
{
  "params": {"unit": "nM"},
  "param_files": {"compounds": $compounds},
  "attachments": [$attachments],
  "email": "$email",
  "results_url": "https://portal.example.org/runs/{run}"
}
END
echo
