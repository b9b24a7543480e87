// Lets tsc run without the package installed.
declare module '@kubernetes/client-node';
