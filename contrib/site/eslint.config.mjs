import js from '@eslint/js';

export default [js.configs.recommended, { languageOptions: { globals: { window: 'readonly', document: 'readonly', Event: 'readonly', NodeFilter: 'readonly' } } }];
