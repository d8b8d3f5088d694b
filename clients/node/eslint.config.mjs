import js from '@eslint/js';

export default [
  js.configs.recommended,
  // tsc checks names against Node's types.
  { rules: { 'no-undef': 'off' } },
  { files: ['**/*.js'], languageOptions: { sourceType: 'commonjs' } },
];
