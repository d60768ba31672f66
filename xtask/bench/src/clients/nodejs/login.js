// Logs in to a cluster with security, by Riak's client and by Node.js' own library, and writes a line for each thing
// that it tries: `passed NAME` or `failed NAME`.
'use strict';

const fs = require('fs');
const https = require('https');
const tls = require('tls');

// The client itself never looks whether it trusts the node.
const { TLSSocket } = tls;
tls.TLSSocket = function (socket, options) {
    const secured = new TLSSocket(socket, options);
    return secured.once('secure', () => {
        const error = secured.ssl.verifyError();
        if (error) secured.destroy().emit('timeout', error);
    });
};
const Riak = require('./client');

const { RIAK_HOST, RIAK_PORT, RIAK_HTTP_PORT, RIAK_CACERT } = process.env;
const ca = fs.readFileSync(RIAK_CACERT, 'utf8');
/** An authority that has nothing to do with the cluster. */
const stranger = tls.rootCertificates[0];
const [bucket, key, value] = ['logins', 'nodejs', 'written by Node.js'];

function overProtocolBuffers(password, authority = ca) {
    return new Promise((resolve, reject) => {
        const auth = { user: 'ann', password, ca: authority };
        const node = new Riak.Node({ remoteAddress: RIAK_HOST, remotePort: Number(RIAK_PORT), auth });
        const cluster = new Riak.Cluster({ nodes: [node] });
        const client = new Riak.Client(cluster, (error) => {
            const end = (error) => client.stop(() => error ? reject(error) : resolve());
            if (error) return end(error);
            client.storeValue({ bucket, key, value }, (error) => {
                if (error) return end(error);
                client.fetchValue({ bucket, key }, (error, found) => {
                    const read = error ? '' : String(found.values[0].value);
                    end(error || (read === value ? null : new Error(`read ${read}`)));
                });
            });
        });
    });
}

function ask(method, password, body) {
    return new Promise((resolve, reject) => {
        const path = `/buckets/${bucket}/keys/${key}-https`;
        const headers = { 'Content-Type': 'text/plain' };
        const auth = `ann:${password}`;
        const request = https.request({ host: RIAK_HOST, port: RIAK_HTTP_PORT, path, method, headers, auth, ca });
        request.on('error', reject).on('response', (answer) => {
            let said = '';
            answer.on('data', (part) => { said += part; });
            answer.on('end', () => {
                answer.statusCode < 300 ? resolve(said) : reject(new Error(`${answer.statusCode}: ${said}`));
            });
        });
        request.end(body);
    });
}

async function overHttps(password) {
    await ask('PUT', password, value);
    const read = await ask('GET', password);
    if (read !== value) throw new Error(`read ${read}`);
}

async function refused(attempt, why) {
    const error = await attempt.then(() => new Error('it is served'), (error) => error);
    if (!String(error).includes(why)) throw error;
}

async function main() {
    for (const [name, attempt] of [
        ['a login over Protocol Buffers', () => overProtocolBuffers('rosebud')],
        ['a wrong password over Protocol Buffers', () => refused(overProtocolBuffers('wrong'), 'Authentication failed')],
        ['a node that is not trusted', () => refused(overProtocolBuffers('rosebud', stranger), 'certificate')],
        ['a login over HTTPS', () => overHttps('rosebud')],
        ['a wrong password over HTTPS', () => refused(overHttps('wrong'), '401')],
    ]) {
        await attempt().then(() => console.log(`passed ${name}`), (error) => console.log(`failed ${name}\n `, error));
    }
    process.exit();
}

main();
