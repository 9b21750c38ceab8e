// @ts-check
// The language of the pages: the first of the browser's that the console has, unless the reader has chosen the other one.
//
// Every text of the pages passes through `t`, in English. What users and servers wrote is only ever a value in such a text.

import * as zh from "./zh.js";

const spoken = [localStorage.getItem("language") ?? "", ...navigator.languages].map((tag) => tag.toLowerCase().split("-")[0]);

export const isChinese = spoken.find((tag) => tag === "en" || tag === "zh") === "zh";

/** Changes to the other language, for this browser. */
export function turnLanguage() {
  localStorage.setItem("language", isChinese ? "en" : "zh");
  location.reload();
}

/** @type {(table: Record<string, string>, key: string) => string | undefined} */
const translated = (table, key) => (isChinese && Object.hasOwn(table, key) ? table[key] : undefined);

/** @type {(text: string, values: unknown[]) => string} */
const filled = (text, values) => text.replace(/\{(\d)\}/g, (_, at) => String(values[at]));

/**
 * A text in the reader's language. `{0}` stands for the first value.
 * @param {string} text
 * @param {...unknown} values
 */
export const t = (text, ...values) => filled(translated(zh.TEXTS, text) ?? text, values);

/**
 * The pieces of a text from `t` with elements in them, each in the place of one `{}`.
 * @param {string} text
 * @param {...unknown} elements
 */
export const around = (text, ...elements) => text.split("{}").flatMap((piece, at) => [piece, elements[at]]);

/**
 * A number with its noun; `undefined` in English, which has a plural.
 * @param {string} number
 * @param {string} noun
 */
export const counted = (number, noun) => translated(zh.COUNTED, noun)?.replace("{0}", number);

/**
 * What a rule of the doctor finds, in a few words; `undefined` in English, the language of the findings.
 * @param {string} rule
 */
export const ruleTitle = (rule) => translated(zh.RULES, rule);

/**
 * The part of a warning that follows its subject, in the reader's language.
 * @param {string} text
 */
export const clauses = (text) => (isChinese ? zh.CLAUSES.reduce((all, clause) => all.replace(...clause), text) : text);

/**
 * A sentence of the server, such as the headline or an event. One that has no translation stays as it is.
 * @param {string} sentence
 */
export function heard(sentence) {
  if (!isChinese) return sentence;
  const known = zh.SENTENCES.find(([pattern]) => pattern.test(sentence));
  if (!known) return sentence;
  const text = sentence.replace(...known);
  return zh.WARNINGS.includes(known) ? clauses(text) : text;
}
