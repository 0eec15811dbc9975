// Adds a shop's jobs and leaves them waiting, as a sample for `keyval-lab bench run compression`. Arguments: URL COUNT.

const { randomBytes, randomInt, randomUUID } = require("node:crypto");
const { Queue } = require("bullmq");

const pick = (words) => words.split(" ")[randomInt(words.split(" ").length)];
const name = () =>
  Array.from({ length: randomInt(2, 5) }, () =>
    pick("an ber chi do el fa gu han is jo ka li mor na ov ri son ta"),
  ).join("");
const customer = () => ({ id: randomInt(5_000_000), email: `${name()}.${name()}@example.${pick("com org net")}` });
const item = () => ({ sku: `SKU-${randomInt(100_000)}`, quantity: randomInt(1, 5), priceCents: randomInt(99, 30_000) });

const payloads = {
  "send-email": () => ({
    customer: customer(),
    template: pick("welcome password-reset order-shipped invoice-due"),
    locale: pick("en-US en-GB de-DE fr-FR ja-JP"),
    link: `https://shop.example.com/account/confirm?token=${randomBytes(12).toString("hex")}`,
  }),
  "charge-order": () => ({
    orderId: randomUUID(),
    customer: customer(),
    currency: pick("USD EUR GBP"),
    items: Array.from({ length: randomInt(1, 5) }, item),
  }),
  "resize-image": () => ({
    source: `s3://shop-uploads/products/${randomUUID()}.${pick("jpg png")}`,
    uploadedAt: new Date(Date.now() - randomInt(86_400_000)).toISOString(),
    original: { width: randomInt(600, 4000), height: randomInt(600, 4000) },
    format: pick("webp avif jpeg"),
  }),
};

async function main(url, count) {
  const defaultJobOptions = { attempts: 3, backoff: { type: "exponential", delay: 1000 }, removeOnComplete: 1000 };
  const queue = new Queue("orders", { connection: { url }, defaultJobOptions });
  const kinds = Object.keys(payloads);
  for (let added = 0; added < count; added++) {
    const kind = kinds[randomInt(kinds.length)];
    await queue.add(kind, payloads[kind]());
  }
  await queue.close();
}

main(process.argv[2], Number(process.argv[3]));
