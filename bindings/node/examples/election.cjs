// Campaigns, reads who leads, and resigns. This example is CommonJS.
// Usage: node election.cjs [ENDPOINTS]
const { Client } = require("kvorum");

async function main() {
  const client = new Client({ endpoints: process.argv[2] });
  try {
    const election = client.election("example/election");
    const leadership = await election.campaign(`process ${process.pid}`, { ttl: 10 });
    console.log(`${(await election.leader()).value} leads with token ${leadership.token}`);
    await leadership.release();
  } finally {
    await client.close();
  }
}

main();
