// Package imports tests `pelorus import` with real sources, whose accounts have the privileges that
// hosted services grant.
package imports
