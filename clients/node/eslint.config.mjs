import js from '@eslint/js';

export default [
  js.configs.recommended,
  // tsc already checks for undefined names, using Node's type definitions.
  { rules: { 'no-undef': 'off' } },
  { files: ['**/*.js'], languageOptions: { sourceType: 'commonjs' } },
];
