"""Acts on followed names: installs and activates their versions, and runs the hook."""
