"""Internal code that both an application and a node use. This file imports nothing, so that each part loads alone.

common      commands as values, replies, limits, layouts of keys, messages
datatypes   the stored form of Redis collections
payloads    values as JSON
env         interfaces to clock, network and disk
runtime     those interfaces on a real machine
crypto      signatures and Merkle trees
system      calls of the operating system, and the end of a program
"""
