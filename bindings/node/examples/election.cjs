// Campaigns, reads who leads, and resigns. This example is CommonJS.
// Usage: node election.cjs [ENDPOINTS]
const { Client } = require("kvorum");

async function main() {
  await using client = new Client({ endpoints: process.argv[2] });
  const election = client.election("example/election");
  await using leadership = await election.campaign(`process ${process.pid}`, { ttl: 10 });
  console.log(`${(await election.leader()).value} leads with token ${leadership.token}`);
}

main();
