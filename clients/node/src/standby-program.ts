/**
 * The source text that starts the standby's thread. build.js replaces it with the text of the thread's modules,
 * because a bundler would not copy their files.
 */
export const PROGRAM: string = `import(${JSON.stringify(new URL("standby-thread.js", import.meta.url))})`;
