/** Fills one cart from four writers. Run it beside `rondel dev`, or with RONDEL_URL. */

import { connect } from "rondel";
import { addItem, openCarts } from "./cart.js";

const carts = openCarts(connect());

await Promise.all(["tea", "milk", "jam", "rye"].map((item) => addItem(carts, "ada", item)));

const cart = await carts.get("ada");
console.log(cart?.value.items.sort().join(", "));
