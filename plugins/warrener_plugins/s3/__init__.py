"""Files in S3 and in compatible object stores. This needs the extra `s3`."""
