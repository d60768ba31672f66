/** A shopping cart that many writers fill at once, also while nodes fail. */

import { RondelError, type Bucket, type Client, type Sibling } from "rondel";

export interface Cart {
  items: string[];
}

export function openCarts(client: Client): Bucket<Cart> {
  return client.bucket("carts", { resolver: mergeCarts });
}

/** Adds an item. Adding it twice changes nothing, so it is safe to repeat after an unknown outcome. */
export async function addItem(carts: Bucket<Cart>, customer: string, item: string): Promise<void> {
  const withItem = (cart: Cart): Cart => ({ items: [...new Set(cart.items).add(item)] });

  for (let attempts = 1; ; attempts += 1) {
    try {
      await carts.update(customer, withItem, { default: { items: [] } });
      return;
    } catch (error) {
      const canRepeat = error instanceof RondelError && (error.retryable || error.outcomeUnknown);
      if (!canRepeat || attempts === 5) throw error;
    }
  }
}

/** Keeps the items of all concurrently written carts. They also survive a concurrent delete. */
function mergeCarts(siblings: Sibling<Cart>[]): Cart {
  return { items: [...new Set(siblings.flatMap((sibling) => sibling.value?.items ?? []))] };
}
