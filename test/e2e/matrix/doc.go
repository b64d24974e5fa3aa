// Package matrix runs each major feature once on every tested server version. The other packages
// test the features in depth, on one version of each flavor.
package matrix
