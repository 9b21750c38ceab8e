const js = require('@eslint/js');

module.exports = [
  js.configs.recommended,
  { languageOptions: { sourceType: 'commonjs' } },
  // The console's scripts and the examples. The type checker knows their global names, and finds undefined ones.
  { files: ['web/**', 'examples/**'], languageOptions: { sourceType: 'module' }, rules: { 'no-undef': 'off' } },
];
