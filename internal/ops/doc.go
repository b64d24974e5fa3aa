// Package ops groups the workflows that an operator starts: moving data, online schema changes and
// backups. The control node hosts them. The workflows that Pelorus starts by itself, to recover
// from a failure, are in package orch.
package ops
