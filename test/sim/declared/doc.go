// Package declared simulates whole clusters under the production reconciler. Providers, servers,
// the control API and its workflows are models with random delays and faults. The invariants are
// checked where an effect takes place, on the true state, which the reconciler does not see.
//
// A failover is a single event here; package sim simulates its steps. A run depends only on its
// seed, which PELORUS_SEED selects.
package declared
