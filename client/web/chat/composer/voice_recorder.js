import { find, reasonOf, showNotice } from "../page.js";

const BITS_PER_SECOND = 32_000;
const CLOCK_MS = 250;
const button = find("record", "button");
const clock = find("recording");

/** Records one voice note at a time. The microphone is open only meanwhile. */
export class VoiceRecorder {
  /** Set from the request for the microphone on. @type {AbortController | undefined} */
  #stop;
  /** Resolves when the note was passed on. */
  #finished = Promise.resolve();

  constructor() {
    button.hidden = !navigator.mediaDevices || !globalThis.MediaRecorder;
  }

  get isActive() {
    return this.#stop !== undefined;
  }

  /** @param {(note: File) => void} onRecorded */
  async start(onRecorded) {
    const stop = new AbortController();
    this.#stop = stop;
    /** @type {MediaStream | undefined} */
    let microphone;
    try {
      microphone = await navigator.mediaDevices.getUserMedia({ audio: true });
      if (stop.signal.aborted) return;
      const finished = record(microphone, stop.signal).then((note) => note && onRecorded(note));
      this.#finished = finished.catch(() => undefined);
      await finished;
    } catch (error) {
      showNotice(`Cannot record: ${reasonOf(error)}`);
    } finally {
      for (const track of microphone?.getTracks() ?? []) track.stop();
      if (this.#stop === stop) this.#stop = undefined;
    }
  }

  stop() {
    this.#stop?.abort();
    this.#stop = undefined;
    return this.#finished;
  }
}

/** Ends at the signal, or when the microphone is lost. @param {MediaStream} microphone @param {AbortSignal} signal */
async function record(microphone, signal) {
  const recorder = new MediaRecorder(microphone, { audioBitsPerSecond: BITS_PER_SECOND });
  signal.addEventListener("abort", () => recorder.stop());
  recorder.start();
  const began = performance.now();
  const showTime = () => {
    const seconds = Math.floor((performance.now() - began) / 1000);
    clock.textContent = `${Math.floor(seconds / 60)}:${String(seconds % 60).padStart(2, "0")}`;
  };
  showTime();
  const timer = setInterval(showTime, CLOCK_MS);
  button.ariaPressed = "true";
  /** @type {BlobEvent} */
  const { data } = await new Promise((resolve) =>
    recorder.addEventListener("dataavailable", resolve),
  );
  clearInterval(timer);
  clock.textContent = "";
  button.ariaPressed = "false";
  const [type] = data.type.split(";");
  return data.size > 0 ? new File([data], `Voice note.${type.split("/")[1]}`, { type }) : undefined;
}
