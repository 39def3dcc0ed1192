"""As much of S3 as `s3.py` needs, for `race`: objects, and their conditions on writes. `s3_stand_in.py PORT`"""

import hashlib
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

OBJECTS = {}
LOCK = threading.Lock()


class Store(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def answer(self, status, body=b"", tag=None):
        self.send_response(status)
        if tag:
            self.send_header("ETag", tag)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        found = OBJECTS.get(self.path)
        if found is None:
            return self.answer(404, b"<Error><Code>NoSuchKey</Code></Error>")
        return self.answer(200, found, tag(found))

    def do_PUT(self):
        if self.headers.get("Expect") == "100-continue":
            self.close_connection = False
        body = self.rfile.read(int(self.headers["Content-Length"]))
        with LOCK:
            found = OBJECTS.get(self.path)
            wanted = self.headers.get("If-Match")
            if (wanted and (found is None or wanted != tag(found))) or (self.headers.get("If-None-Match") and found):
                return self.answer(412, b"<Error><Code>PreconditionFailed</Code></Error>")
            OBJECTS[self.path] = body
        return self.answer(200, tag=tag(body))

    def log_message(self, *_):
        pass


def tag(body):
    return f'"{hashlib.md5(body).hexdigest()}"'


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Store).serve_forever()
