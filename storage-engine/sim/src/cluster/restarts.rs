//! The sequences of crashes and starts that simulations and tests share.

use std::ops::Range;

use super::Cluster;

impl Cluster {
    pub fn start_if_down(&mut self, number: usize) {
        if !self.nodes[number].is_running() {
            self.start(number);
        }
    }

    pub fn crash_if_running(&mut self, number: usize) {
        if self.nodes[number].is_running() {
            self.crash(number);
        }
    }

    /// Starts a node, and waits until all running nodes have recovered.
    pub fn recover(&mut self, number: usize) {
        self.start(number);
        self.await_recovery();
    }

    /// Cuts a node's power, and recovers it.
    pub fn restart(&mut self, number: usize) {
        self.crash(number);
        self.recover(number);
    }

    /// Crashes and starts one node after the other, without time in between, and waits for their recovery.
    pub fn restart_in_turn(&mut self, numbers: Range<usize>) {
        for number in numbers {
            self.crash(number);
            self.start(number);
        }
        self.await_recovery();
    }

    /// Crashes all of these nodes before it starts any, and waits for their recovery.
    pub fn restart_together(&mut self, numbers: Range<usize>) {
        numbers.clone().for_each(|number| self.crash(number));
        numbers.for_each(|number| self.start(number));
        self.await_recovery();
    }

    /// Heals all links, starts the nodes that are down, and waits for their recovery.
    pub fn heal_and_recover(&mut self) {
        self.heal();
        (0..self.nodes.len()).for_each(|number| self.start_if_down(number));
        self.await_recovery();
    }
}
