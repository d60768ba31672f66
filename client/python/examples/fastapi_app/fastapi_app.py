"""A cart API on FastAPI. Run it beside `rondel dev`, or with RONDEL_URL:

uvicorn fastapi_app:app --loop uvloop
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel

import rondel


class Cart(BaseModel):
    items: list[str]


client = rondel.connect_async()
carts = client.bucket("carts", model=Cart, resolver=rondel.newest_wins)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with client:
        yield


app = FastAPI(lifespan=lifespan)


@app.put("/cart", status_code=204)
async def put_cart(customer: str, cart: Cart) -> None:
    await carts.set(customer, cart)


@app.get("/cart")
async def get_cart(customer: str) -> Cart:
    entry = await carts.get(customer)
    if entry is None:
        raise HTTPException(404)
    return entry.value


@app.delete("/cart", status_code=204)
async def delete_cart(customer: str) -> None:
    await carts.delete(customer)
