"""A small web shop. It serves HTML to browsers and plain text to other clients.

PostgreSQL holds the stock and the orders, and Redis holds the carts, so any instance can serve any request.
"""

import atexit
import os
import secrets
from pathlib import Path

from flask import Flask, Response, render_template, request
from psycopg import OperationalError, errors
from psycopg.types.json import Jsonb
from psycopg_pool import ConnectionPool
from redis import Redis, RedisError

TITLE = "Yarn shop"
CART_SECONDS = 24 * 60 * 60

app = Flask(__name__)
carts = Redis(os.environ["REDIS_HOST"], decode_responses=True, socket_timeout=5)
# The host, user and database come from PGHOST, PGUSER and PGDATABASE.
database = ConnectionPool(
    kwargs={"password": Path("/run/secrets/db-password").read_text().strip(), "connect_timeout": 5},
    min_size=1,
    max_size=4,
    check=ConnectionPool.check_connection,
    open=True,
)
atexit.register(database.close)


def wants_html() -> bool:
    return request.accept_mimetypes.best == "text/html"


def reply(message: str, status: int = 200) -> Response:
    if wants_html():
        return Response(render_template("shop.html", title=TITLE, message=message), status)
    return Response(f"{message}\n", status, mimetype="text/plain")


@app.get("/")
def catalog() -> Response:
    with database.connection() as db:
        products = db.execute("SELECT name, price, stock FROM products ORDER BY name").fetchall()
    if wants_html():
        return Response(render_template("shop.html", title=TITLE, products=products))
    lines = [f"{name}: ${price}, {stock} in stock" for name, price, stock in products]
    return reply("\n".join([TITLE, *lines]))


@app.post("/cart")
def add_to_cart() -> Response:
    product = request.form["product"]
    with database.connection() as db:
        if (product,) not in db.execute("SELECT name FROM products"):
            return reply("There is no such product.", 404)
    cart = request.cookies.get("cart", "")
    if not carts.exists(cart):
        cart = secrets.token_urlsafe()
    count, _ = carts.pipeline().hincrby(cart, product).expire(cart, CART_SECONDS).execute()
    response = reply(f"Your cart has {count} {product}.")
    is_https = request.headers.get("X-Forwarded-Proto") == "https"
    response.set_cookie("cart", cart, CART_SECONDS, secure=is_https, httponly=True, samesite="Strict")
    return response


@app.post("/checkout")
def checkout() -> Response:
    cart = request.cookies.get("cart", "")
    items = {product: int(count) for product, count in carts.hgetall(cart).items()}
    if not items:
        return reply("Your cart is empty.", 400)
    try:
        with database.connection() as db:
            insert = "INSERT INTO orders (cart, items) VALUES (%s, %s) RETURNING id"
            [(order,)] = db.execute(insert, (cart, Jsonb(items)))
            # In a fixed order, so that concurrent checkouts cannot deadlock.
            for product, count in sorted(items.items()):
                db.execute("UPDATE products SET stock = stock - %s WHERE name = %s", (count, product))
        response = reply(f"Order {order} is confirmed.")
    except errors.UniqueViolation:
        response = reply("This cart has already been ordered.", 409)
    except errors.CheckViolation:
        response = reply("There is not enough stock. Please start a new cart.", 409)
    carts.delete(cart)
    return response


@app.get("/ready")
def ready() -> Response:
    """Does not check the database, whose outage would otherwise take every instance out of service."""
    return reply("ready")


@app.errorhandler(OperationalError)
@app.errorhandler(RedisError)
def unavailable(error: Exception) -> Response:
    app.logger.error("storage is unavailable: %s", error)
    return reply("The shop is unavailable. Please try again.", 503)


@app.cli.command()
def migrate() -> None:
    """Creates the tables and the first products."""
    with database.connection() as db:
        db.execute(Path(__file__).with_name("schema.sql").read_bytes())
