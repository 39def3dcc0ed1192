"""Uploads an object unless a newer holder has written it: `s3.py BUCKET KEY TOKEN < BODY`.

The object's first line stores the writer's token. Metadata would not work: S3 derives the ETag from the body, so two
holders that write the same body would be indistinguishable.
"""

import sys

import boto3
from botocore.exceptions import ClientError


class Stale(Exception):
    """A newer holder has written. Stop, and do not retry."""


def status(error):
    return error.response["ResponseMetadata"]["HTTPStatusCode"]


def put_fenced(s3, bucket, key, token, body):
    if not 0 < token < 2**64:
        raise ValueError(f"the token {token} is not a positive 64-bit integer")
    while True:
        try:
            found = s3.get_object(Bucket=bucket, Key=key)
        except ClientError as error:
            if status(error) != 404:
                raise
            condition = {"IfNoneMatch": "*"}
        else:
            if int(found["Body"].readline()) > token:
                raise Stale(f"token {token} is stale: a newer holder has written")
            condition = {"IfMatch": found["ETag"]}
        try:
            s3.put_object(Bucket=bucket, Key=key, Body=b"%d\n" % token + body, **condition)
            return
        except ClientError as error:
            if status(error) not in (409, 412):
                raise
            # Concurrent write: check the token again.


if __name__ == "__main__":
    bucket, key, token = sys.argv[1:]
    put_fenced(boto3.client("s3"), bucket, key, int(token), sys.stdin.buffer.read())
