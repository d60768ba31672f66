import { connect } from "rondel";

const client = connect();
const accounts = client.bucket("balances", { type: "strong" });
await client.commit([
  { op: "put", bucket: accounts, key: "ada", value: 100, expect: "absent" },
  { op: "put", bucket: accounts, key: "bob", value: 0, expect: "absent" },
]);

await client.transact(async (transaction) => {
  const [ada, bob] = await transaction.getMany([[accounts, "ada"], [accounts, "bob"]]);
  if (ada.value < 10) throw new Error("insufficient funds");
  transaction.put(accounts, "ada", ada.value - 10);
  transaction.put(accounts, "bob", bob.value + 10);
});

const [ada, bob] = await client.readTogether([[accounts, "ada"], [accounts, "bob"]]);
console.log(`${ada.value} ${bob.value}`); // 90 10
