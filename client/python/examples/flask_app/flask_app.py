"""A cart API on Flask. Run it beside `rondel dev`, or with RONDEL_URL:

gunicorn flask_app:app --workers 3 --preload
"""

from flask import Flask, Response, abort, jsonify, request

import rondel

# With --preload, gunicorn forks after this. Each worker then opens its own connections.
client = rondel.connect()
carts = client.bucket("carts", resolver=rondel.newest_wins)
app = Flask(__name__)


@app.put("/cart")
def put_cart() -> Response:
    carts.set(request.args["customer"], request.get_json())
    return Response(status=204)


@app.get("/cart")
def get_cart() -> Response:
    entry = carts.get(request.args["customer"])
    if entry is None:
        abort(404)
    return jsonify(entry.value)


@app.delete("/cart")
def delete_cart() -> Response:
    carts.delete(request.args["customer"])
    return Response(status=204)
