"""Adds a receiver for each chat service, and checks what a local server receives."""

import json
import queue
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

# For each service: the path that the user gives, what Skein appends, and where the text is.
CHATS = {
    "slack": ("/services/dummy", "", lambda body: json.loads(body)["blocks"][0]["text"]["text"]),
    "discord": ("/webhooks/1/dummy?thread_id=2", "&wait=true", lambda body: json.loads(body)["content"]),
    "telegram": ("/bot1:dummy/sendMessage?chat_id=-5", "", lambda body: json.loads(body)["text"]),
    "ntfy": ("/dummy", "", str),
}
received = {path + added: queue.Queue() for path, added, _ in CHATS.values()}


class Recorder(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        if self.path in received:
            received[self.path].put(body)
        self.send_response(200 if self.path in received else 404)
        self.end_headers()


def alert(*arguments, stdin="", code=0):
    done = subprocess.run(["skein", "alert", *arguments], input=stdin, text=True, capture_output=True)
    output = done.stdout + done.stderr
    assert done.returncode == code and "dummy" not in output, done
    print(output, end="")
    return output


def all_receive(subject):
    for path, added, text_of in CHATS.values():
        text = text_of(received[path + added].get(timeout=90))
        assert subject in text, text
    print(text)


server = HTTPServer(("127.0.0.1", 0), Recorder)
threading.Thread(target=server.serve_forever, daemon=True).start()
base = f"http://127.0.0.1:{server.server_port}"

assert "404" in alert("add", "slack", "slack", f"{base}/dummy-typo", code=1)
for name, (path, _, _) in CHATS.items():
    alert("add", name, name, stdin=f"{base}{path}\n")
all_receive("[FIRING:1] SkeinTest")

config = json.loads(alert("config", "-o", "json"))
config["route"]["group_wait"] = "0s"
config.update(disabled=["*"], rules=[{"alert": "Always", "expr": "vector(1)", "severity": "warning"}])
alert("apply", "-f", "-", stdin=json.dumps(config))
all_receive("[FIRING:1] Always")

assert "secret rm alert.slack" in alert("rm", "slack")
alert("rm", "ntfy", "missing", code=1)
alert("rm", "--rule", "Always")
left = alert("config")
assert "ntfy" in left and "slack" not in left and "Always" not in left
