const js = require('@eslint/js');

module.exports = [
  js.configs.recommended,
  { languageOptions: { sourceType: 'commonjs' } },
  // The console's scripts. The type checker knows the browser's names, and finds undefined ones.
  { files: ['web/**'], languageOptions: { sourceType: 'module' }, rules: { 'no-undef': 'off' } },
];
