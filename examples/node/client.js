// Writes, reads and deletes a key through any node of a store. It needs Node.js 26 and the Thrift compiler 0.22.
// Run these commands in the repository:
//   npm install --prefix target/node thrift@0.25
//   thrift -r --gen js:node,es6 -out target/node thrift/diststore.thrift
//   NODE_PATH=target/node:target/node/node_modules node examples/node/client.js localhost 9900
const thrift = require("thrift");
const Store = require("Store");

async function main(host, port) {
    const connection = thrift.createConnection(host, Number(port), {
        transport: thrift.TBufferedTransport, protocol: thrift.TBinaryProtocol, timeout: 12000 });
    connection.on("error", fail);
    connection.on("timeout", () => fail("the node does not answer"));
    const store = thrift.createClient(Store, connection);
    await store.write(Buffer.from("b"), Buffer.from("banana")); // Returns once all replicas have the value.
    console.log((await store.fetch(Buffer.from("b"))).value.toString());
    console.log("deleted:", await store.unset(Buffer.from("b")));
    connection.end();
}
const fail = (error) => { console.error(error.reason || error.message || error); process.exit(1); };
main(...process.argv.slice(2)).catch(fail);
