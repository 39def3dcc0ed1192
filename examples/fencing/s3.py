"""Puts an object into a bucket, unless a newer holder was there: `s3.py BUCKET KEY TOKEN < BODY`.

The first line of the object is the token of who wrote it. It is no metadata, since S3 makes the ETag of the body alone:
two holders who write the same could not be told apart.
"""

import sys

import boto3
from botocore.exceptions import ClientError


class Stale(Exception):
    """A newer holder was here: stop, and do not try again."""


def status(error):
    return error.response["ResponseMetadata"]["HTTPStatusCode"]


def put_fenced(s3, bucket, key, token, body):
    while True:
        try:
            found = s3.get_object(Bucket=bucket, Key=key)
        except ClientError as error:
            if status(error) != 404:
                raise
            condition = {"IfNoneMatch": "*"}
        else:
            if int(found["Body"].readline()) > token:
                raise Stale(f"token {token} is stale: a newer holder was here")
            condition = {"IfMatch": found["ETag"]}
        try:
            s3.put_object(Bucket=bucket, Key=key, Body=b"%d\n" % token + body, **condition)
            return
        except ClientError as error:
            if status(error) not in (409, 412):
                raise
            # Somebody was faster: look again who.


if __name__ == "__main__":
    bucket, key, token = sys.argv[1:]
    put_fenced(boto3.client("s3"), bucket, key, int(token), sys.stdin.buffer.read())
