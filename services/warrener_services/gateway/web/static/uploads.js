/**
 * Uploads files of any size in constant memory, and continues after an interruption.
 *
 * The gateway names a content by its SHA-256 digest. Browsers can only hash a file that fits into memory, and only on
 * HTTPS pages, so the algorithm of FIPS 180-4 is implemented here. The gateway verifies the result.
 */

import { getCsrfToken, isSessionRejected, SESSION_ENDED } from "./api.js";

const READ_BYTES = 4 * 1024 * 1024;
const BLOCK_BYTES = 64;
const RETRY_DELAY_MS = 2000;
const MAX_TRIES_WITHOUT_PROGRESS = 60;
const SILENCE_TIMEOUT_MS = 120_000;
export const UNREADABLE = "the file has changed or cannot be read; choose it again";
const INTERRUPTED = "The server cannot be reached, so this request was not sent. Try again to continue the upload.";

function listPrimes(count) {
  const primes = [];
  for (let number = 2; primes.length < count; number++) {
    if (primes.every((prime) => number % prime)) primes.push(number);
  }
  return primes;
}

const getFractionBits = (number) => (number % 1) * 2 ** 32;
const rotate = (word, bits) => (word >>> bits) | (word << (32 - bits));
const ROUND_CONSTANTS = Int32Array.from(listPrimes(64), (prime) => getFractionBits(Math.cbrt(prime)));
const INITIAL_STATE = Int32Array.from(listPrimes(8), (prime) => getFractionBits(Math.sqrt(prime)));

/** Update the state of a hash with the whole blocks of a buffer. */
function hashBlocks(state, buffer) {
  const view = new DataView(buffer);
  const words = new Int32Array(64);
  for (let offset = 0; offset + BLOCK_BYTES <= buffer.byteLength; offset += BLOCK_BYTES) {
    for (let t = 0; t < 16; t++) words[t] = view.getInt32(offset + 4 * t);
    for (let t = 16; t < 64; t++) {
      const early = words[t - 15];
      const late = words[t - 2];
      const sigma0 = rotate(early, 7) ^ rotate(early, 18) ^ (early >>> 3);
      const sigma1 = rotate(late, 17) ^ rotate(late, 19) ^ (late >>> 10);
      words[t] = words[t - 16] + sigma0 + words[t - 7] + sigma1;
    }
    let { 0: a, 1: b, 2: c, 3: d, 4: e, 5: f, 6: g, 7: h } = state;
    for (let t = 0; t < 64; t++) {
      const sum1 = rotate(e, 6) ^ rotate(e, 11) ^ rotate(e, 25);
      const sum0 = rotate(a, 2) ^ rotate(a, 13) ^ rotate(a, 22);
      const first = (h + sum1 + ((e & f) ^ (~e & g)) + ROUND_CONSTANTS[t] + words[t]) | 0;
      const second = (sum0 + ((a & b) ^ (a & c) ^ (b & c))) | 0;
      h = g;
      g = f;
      f = e;
      e = (d + first) | 0;
      d = c;
      c = b;
      b = a;
      a = (first + second) | 0;
    }
    state[0] += a;
    state[1] += b;
    state[2] += c;
    state[3] += d;
    state[4] += e;
    state[5] += f;
    state[6] += g;
    state[7] += h;
  }
}

/** Return the SHA-256 digest of a file in hexadecimal. `onProgress` receives the number of bytes read so far. */
export async function hashFile(file, onProgress, signal) {
  const read = (start, end) =>
    file
      .slice(start, end)
      .arrayBuffer()
      .catch(() => Promise.reject(new Error(UNREADABLE)));
  const state = INITIAL_STATE.slice();
  const restBytes = file.size % BLOCK_BYTES;
  const restStart = file.size - restBytes;
  for (let start = 0; start < restStart; start += READ_BYTES) {
    signal?.throwIfAborted();
    onProgress(start);
    hashBlocks(state, await read(start, Math.min(start + READ_BYTES, restStart)));
  }
  const padded = new Uint8Array(restBytes < BLOCK_BYTES - 8 ? BLOCK_BYTES : 2 * BLOCK_BYTES);
  padded.set(new Uint8Array(await read(restStart, file.size)));
  padded[restBytes] = 0x80;
  new DataView(padded.buffer).setBigUint64(padded.length - 8, BigInt(file.size) * 8n);
  hashBlocks(state, padded.buffer);
  return Array.from(state, (word) => (word >>> 0).toString(16).padStart(8, "0")).join("");
}

/** Send a file from an offset, or with null, only ask for that. The status is 0 if there was no response. */
function put(file, start, url, onProgress, signal) {
  const hasBody = start !== null && start < file.size;
  const request = new XMLHttpRequest(); // `fetch` does not report the progress of an upload.
  request.open("PUT", url);
  request.responseType = "json";
  request.setRequestHeader("Content-Range", `bytes ${hasBody ? `${start}-${file.size - 1}` : "*"}/${file.size}`);
  request.setRequestHeader("X-CSRF-Token", getCsrfToken());
  const abort = () => request.abort();
  let watchdog = setTimeout(abort, SILENCE_TIMEOUT_MS); // A dead connection may never report an error.
  request.upload.onprogress = (event) => {
    clearTimeout(watchdog);
    if (event.loaded < event.total) watchdog = setTimeout(abort, SILENCE_TIMEOUT_MS); // Verifying may take longer.
    onProgress(start + event.loaded);
  };
  signal?.addEventListener("abort", abort);
  return new Promise((resolve) => {
    request.onloadend = () => {
      clearTimeout(watchdog);
      signal?.removeEventListener("abort", abort);
      resolve({ status: request.status, body: request.response });
    };
    request.send(hasBody ? file.slice(start) : null);
  });
}

/** Send what the gateway lacks of a file. `onProgress` receives how many bytes it has. */
export async function uploadFile(file, digest, url, onProgress, signal) {
  let start = null;
  let receivedBytes = 0;
  let tries = 0;
  while (true) {
    signal?.throwIfAborted();
    const { status, body } = await put(file, start, url, onProgress, signal);
    signal?.throwIfAborted();
    if (status === 200) {
      if (start === 0 && body.rejected[digest]) throw new Error("the file was damaged on its way; try again");
      if (!(digest in body.missing)) return;
      start = body.missing[digest];
      if (start > receivedBytes) tries = 0;
      receivedBytes = start;
    } else if (isSessionRejected(status, body)) {
      throw new Error(SESSION_ENDED);
    } else if (status === 0 || status === 429 || status >= 500) {
      if (++tries > MAX_TRIES_WITHOUT_PROGRESS) throw Object.assign(new Error(INTERRUPTED), { isInterruption: true });
      await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
      start = null;
    } else {
      throw new Error(body?.problems?.join("; ") ?? `the server responded with status ${status}`);
    }
  }
}
