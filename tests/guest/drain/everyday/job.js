// SPDX-License-Identifier: MIT OR Apache-2.0
const fs = require("fs");
const note = Math.random();
let count = 0;
const server = require("http").createServer(async (_, response) => {
    await fs.promises.appendFile("notes", `${note}\n`);
    response.end(`${++count}: ${note} ${process.pid}\n`);
});
server.listen(3000, () => console.log("listening"));
